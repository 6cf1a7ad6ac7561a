//! The operators' orders for breakers. Every node keeps them in a file, so that they outlive a restart of all.

use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};

use mesh30k_core::health::{BreakerOrder, BreakerOrderError, OrderBook};
use mesh30k_core::order::{MAX_ORDER_BYTES, SignedOrder};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{Scope, TimeMs};
use mesh30k_ledger_service::LedgerHandle;

use crate::attached::{FileError, store};

/// Why an order for a breaker was not taken, or not kept.
#[derive(Debug, thiserror::Error)]
pub enum OrderError {
    #[error(transparent)]
    Refused(#[from] BreakerOrderError),
    #[error("there is no {0}; `mesh30k mesh tree` shows what there is")]
    Unknown(Scope),
    #[error("this order, or a later one for {0}, is in force already; sign it anew")]
    Replaced(Scope),
    #[error("the order is in force, but a restart of this node may forget it")]
    NotSaved(#[from] FileError),
    #[error("this node is starting; try again")]
    Starting,
    #[error("the ledger can't be read")]
    State(#[from] StateError),
}

pub(super) struct OrderStore {
    pub(super) ledger: LedgerHandle,
    path: PathBuf,
    book: Mutex<OrderBook>,
}

impl OrderStore {
    /// A damaged file keeps no node from starting: the others have the orders too.
    pub(super) fn open(path: PathBuf, ledger: LedgerHandle, now: TimeMs) -> Self {
        let lines: Vec<String> = store::load(&path).unwrap_or_else(|error| {
            tracing::warn!(%error, "orders for breakers are taken from other nodes");
            Vec::new()
        });
        let orders = Self { ledger, path, book: Mutex::default() };
        let (chain, operators) = (orders.ledger.context(), orders.operators().unwrap_or_default());
        for line in lines {
            let signed = hex::decode(line).ok().and_then(|bytes| decode(&bytes, MAX_ORDER_BYTES).ok());
            if signed.is_none_or(|signed| orders.book().merge(signed, &chain, &operators, now).is_err()) {
                tracing::warn!(path = %orders.path.display(), "an order for a breaker does not hold and is left out");
            }
        }
        orders
    }

    /// Takes an order that was just signed.
    pub(super) fn submit(&self, signed: SignedOrder<BreakerOrder>, now: TimeMs) -> Result<(), OrderError> {
        signed.check(&self.ledger.context(), &self.operators()?, now).map_err(BreakerOrderError::from)?;
        let (scope, roster) = (signed.order.scope, self.ledger.roster());
        match scope {
            Scope::Sector(sector) if !roster.sectors.contains_key(&sector) => Err(OrderError::Unknown(scope)),
            Scope::Cluster(cluster) if !roster.clusters.contains_key(&cluster) => Err(OrderError::Unknown(scope)),
            _ => self.merge(vec![signed], now)?.then_some(()).ok_or(OrderError::Replaced(scope)),
        }
    }

    /// Whether any was new. It ends at the first that does not hold, so that forged ones cost one check.
    pub(super) fn merge(&self, orders: Vec<SignedOrder<BreakerOrder>>, now: TimeMs) -> Result<bool, OrderError> {
        let (chain, operators) = (self.ledger.context(), self.operators()?);
        let (mut book, mut has_news) = (self.book(), false);
        let take = |signed| book.merge(signed, &chain, &operators, now).map(|is_new| has_news |= is_new);
        let taken = orders.into_iter().try_for_each(take);
        if has_news {
            let lines: Vec<String> = book.all().iter().map(|signed| hex::encode(encode(signed))).collect();
            tokio::task::block_in_place(|| store::save(&self.path, &lines))?;
        }
        taken?;
        Ok(has_news)
    }

    pub(super) fn operators(&self) -> Result<Vec<PublicKey>, StateError> {
        Ok(self.ledger.read(|state| query::operators(state))?.keys)
    }

    pub(super) fn book(&self) -> MutexGuard<'_, OrderBook> {
        self.book.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
