//! Breakers opened and closed by hand. Of each scope the newest order counts, so books can be merged in any sequence and a
//! replayed order changes nothing.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{Hash, Scope, TimeMs};

use crate::order::{ORDER_VALID_MS, Order, OrderRefusal, SignedOrder};
use crate::time::TimeUs;

/// A breaker is opened for three days at most. Every order is kept as long, so that none that it replaced comes back.
pub const MAX_OPEN_MS: u64 = 72 * 3_600_000;
const MAX_REASON_BYTES: usize = 200;
/// Scopes with an order, at most: all fit one message.
const MAX_ORDERS: usize = 1_024;

/// Opens or closes a breaker.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct BreakerOrder {
    pub scope: Scope,
    pub reason: String,
    /// 0 closes it, whatever opened it.
    pub open_for_ms: u64,
}

impl Order for BreakerOrder {
    const KIND: &'static str = "breaker";
}

/// Why an order is not taken.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BreakerOrderError {
    #[error(transparent)]
    Order(#[from] OrderRefusal),
    #[error("only breakers of sectors and clusters open by hand; to stop {0}, use `mesh30k freeze`")]
    Scope(Scope),
    #[error("the reason must be one line of 1 to {MAX_REASON_BYTES} bytes; it has {0}")]
    Reason(usize),
    #[error("the breaker would be open for {0} ms, at most {MAX_OPEN_MS} ms are allowed")]
    TooLong(u64),
    #[error("{MAX_ORDERS} breakers were set by hand within three days, which is the limit; use `mesh30k freeze`")]
    Full,
}

impl BreakerOrder {
    fn check(&self) -> Result<(), BreakerOrderError> {
        // One signature must not do what a freeze needs several for.
        if matches!((self.scope, self.open_for_ms), (Scope::Agent(_), _) | (Scope::Global, 1..)) {
            return Err(BreakerOrderError::Scope(self.scope));
        }
        if !(1..=MAX_REASON_BYTES).contains(&self.reason.len()) || self.reason.contains(char::is_control) {
            return Err(BreakerOrderError::Reason(self.reason.len()));
        }
        if self.open_for_ms > MAX_OPEN_MS { Err(BreakerOrderError::TooLong(self.open_for_ms)) } else { Ok(()) }
    }
}

/// The newest order of each scope.
#[derive(Clone, Debug, Default)]
pub struct OrderBook(BTreeMap<Scope, SignedOrder<BreakerOrder>>);

impl OrderBook {
    /// Takes in an order of any age; false when it is past or replaced.
    ///
    /// # Errors
    /// [`BreakerOrderError`].
    pub fn merge(
        &mut self,
        signed: SignedOrder<BreakerOrder>,
        chain: &ChainContext,
        operators: &[PublicKey],
        now: TimeMs,
    ) -> Result<bool, BreakerOrderError> {
        let (known, issued) = (self.0.get(&signed.order.scope), signed.issued);
        let is_replaced = known.is_some_and(|known| (known.issued, known.signature.0) >= (issued, signed.signature.0));
        if is_replaced || now.since_ms(issued) >= MAX_OPEN_MS {
            return Ok(false);
        }
        if issued.since_ms(now) > ORDER_VALID_MS {
            return Err(OrderRefusal::Untimely { issued, now }.into());
        }
        signed.order.check()?;
        signed.check_signature(chain, operators)?;
        if known.is_none() && self.0.len() >= MAX_ORDERS {
            return Err(BreakerOrderError::Full);
        }
        self.0.insert(signed.order.scope, signed);
        Ok(true)
    }

    /// Forgets what is past, and the orders of who is an operator no more.
    pub fn prune(&mut self, operators: &[PublicKey], now: TimeMs) {
        self.0.retain(|_, signed| now.since_ms(signed.issued) < MAX_OPEN_MS && operators.contains(&signed.operator));
    }

    /// The order that counts for a scope.
    #[must_use]
    pub fn get(&self, scope: Scope) -> Option<&SignedOrder<BreakerOrder>> {
        self.0.get(&scope)
    }

    #[must_use]
    pub fn all(&self) -> Vec<SignedOrder<BreakerOrder>> {
        self.0.values().cloned().collect()
    }

    /// The same for equal books; none for an empty one.
    #[must_use]
    pub fn digest(&self) -> Option<Hash> {
        (!self.0.is_empty()).then(|| Hash::of(&encode(&self.0)))
    }

    pub(super) fn open(&self, now: TimeUs) -> BTreeMap<Scope, SignedOrder<BreakerOrder>> {
        let lasts =
            |signed: &&SignedOrder<BreakerOrder>| now.to_ms().since_ms(signed.issued) < signed.order.open_for_ms;
        self.0.values().filter(lasts).map(|signed| (signed.order.scope, signed.clone())).collect()
    }

    pub(super) fn closed_at(&self, scope: Scope) -> Option<TimeUs> {
        let signed = self.get(scope).filter(|signed| signed.order.open_for_ms == 0)?;
        i64::try_from(signed.issued.0.saturating_mul(1_000)).ok().map(TimeUs)
    }
}
