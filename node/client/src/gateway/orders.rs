//! Freezes and their open orders through gateways.
//!
//! These work while the ledger is halted, so no block can prove them. Instead, every gateway is
//! asked, and an order counts only with the signatures of proven operators. A gateway can then
//! neither hide an order nor make an operator sign one of its own.

use std::collections::BTreeMap;

use mesh30k_api::accounts::AccountRow;
use mesh30k_api::freezes::{FreezeOrderRow, FreezeOrders, FreezeRow};
use mesh30k_api::routes::{self, Request};
use mesh30k_api::views::Question;
use mesh30k_ledger::features::freeze::verify_freeze_command;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::TxId;
use serde::de::DeserializeOwned;

use super::{LightClient, no_answer};
use crate::ClientError;

impl LightClient {
    /// Returns the freezes that any gateway reports.
    pub(super) fn freezes(&self) -> Result<Vec<FreezeRow>, ClientError> {
        self.mark_unproved("which freezes are in force");
        let lists: Vec<Vec<FreezeRow>> = self.claims(&routes::FREEZES.into_request()?)?;
        let mut rows: Vec<FreezeRow> = Vec::new();
        for row in lists.into_iter().flatten() {
            if !rows
                .iter()
                .any(|it| it.scope == row.scope && it.by == row.by)
            {
                rows.push(row);
            }
        }
        Ok(rows)
    }

    /// Returns the open orders that any gateway has.
    pub(super) fn orders(&self) -> Result<FreezeOrders, ClientError> {
        let operators = self.latest()?.operators;
        let lists: Vec<FreezeOrders> = self.claims(&routes::FREEZE_ORDERS.into_request()?)?;
        let claimed = lists.into_iter().flat_map(|list| list.orders);

        // An order that is already used would bring the receipt of an old command.
        let mut orders = Vec::new();
        for order in self.best_signed(claimed, &operators)?.into_values() {
            let scope: AccountRow = self.prove_as(&Question::Account(order.tx.account))?;
            if order.tx.nonce >= scope.next_nonce {
                orders.extend(FreezeOrderRow::of(&order, &operators));
            }
        }
        Ok(FreezeOrders { operators, orders })
    }

    /// Sends an operator's signature of an order to all gateways, and returns the order with the
    /// most signatures that one of them has.
    pub(super) fn sign_order(
        &self,
        request: &Request,
        own: &SignedTransaction,
    ) -> Result<FreezeOrderRow, ClientError> {
        let operators = self.latest()?.operators;
        *self.sent.lock() = Some(own.id());
        let claimed: Vec<FreezeOrderRow> = self.claims(request)?;
        let orders = self.best_signed(claimed, &operators)?;
        let order = orders.get(&own.id()).unwrap_or(own);
        FreezeOrderRow::of(order, &operators).ok_or_else(|| no_answer(Vec::new()).into())
    }

    /// Returns each order that a current operator has signed, with the most signatures.
    fn best_signed(
        &self,
        claimed: impl IntoIterator<Item = FreezeOrderRow>,
        operators: &Operators,
    ) -> Result<BTreeMap<TxId, SignedTransaction>, ClientError> {
        let now = self.head()?.mesh_time;
        let any_operator = Operators {
            threshold: 1,
            keys: operators.keys.clone(),
        };

        let mut best: BTreeMap<TxId, SignedTransaction> = BTreeMap::new();
        for mut order in claimed.into_iter().filter_map(|row| decode(&row.hex)) {
            order
                .signatures
                .retain(|it| operators.keys.contains(&it.key));
            order.signatures.sort_by_key(|it| it.key);
            order.signatures.dedup_by_key(|it| it.key);

            let known = best.get(&order.id()).map_or(0, |it| it.signatures.len());
            if order.signatures.len() > known
                && verify_freeze_command(&order, &any_operator, &self.anchor.context, now).is_ok()
            {
                best.insert(order.id(), order);
            }
        }
        Ok(best)
    }

    /// Returns the answers of all gateways. Fails if there is none.
    fn claims<A: DeserializeOwned>(&self, request: &Request) -> Result<Vec<A>, ClientError> {
        let mut answers = Vec::new();
        let mut faults = Vec::new();
        for reply in self.pool.ask_all(request) {
            let gateway = reply.gateway.base().to_owned();
            match self.examine(reply, |_, answer| Ok(answer)) {
                Ok(answer) => answers.push(answer),
                Err(fault) => faults.push((gateway, fault)),
            }
        }

        if answers.is_empty() {
            return Err(no_answer(faults).into());
        }
        Ok(answers)
    }
}

/// Decodes a signed transaction from hexadecimal.
pub(super) fn decode(hex: &str) -> Option<SignedTransaction> {
    SignedTransaction::from_bytes(&hex::decode(hex).ok()?).ok()
}
