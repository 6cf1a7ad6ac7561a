//! Durability checker: compares the acknowledgements that clients received with the final chain.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{AccountId, Height, TxId};

use crate::chain::Chain;

/// The highest acknowledged stage of a payment. A payment that is only [`Self::Accepted`] may be
/// lost if its node stops. The later stages must survive node crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Acknowledged {
    /// Sent, but not acknowledged.
    Nothing,
    /// In the mempool of the node that received it.
    Accepted,
    /// Ordered by the validators.
    Ordered,
    /// In a certified block.
    Final,
}

/// One payment by a client.
#[derive(Clone, Debug)]
pub struct Payment {
    pub id: TxId,
    /// The payer.
    pub from: AccountId,
    /// The recipient.
    pub to: AccountId,
    /// The amount in uFTNS.
    pub amount: u64,
    /// The fee in uFTNS.
    pub fee: u64,
    /// The highest stage that any node acknowledged.
    pub acknowledged: Acknowledged,
    pub final_at: Option<Height>,
    /// The reason, if a node refused or rejected the payment.
    pub refusal: Option<String>,
}

/// The payments of several clients and their initial balances.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// The payments, in each client's sending order.
    pub payments: Vec<Payment>,
    /// Maps each account to its balance before the first payment, in uFTNS.
    pub before: BTreeMap<AccountId, u64>,
}

impl History {
    /// Returns the number of payments that reached at least the given stage.
    pub fn count(&self, at_least: Acknowledged) -> usize {
        self.payments
            .iter()
            .filter(|payment| payment.acknowledged >= at_least)
            .count()
    }

    /// Checks `chain` and the final balances against the acknowledgements. Returns one message per
    /// violation.
    pub fn violations(&self, chain: &Chain, after: &BTreeMap<AccountId, u64>) -> Vec<String> {
        let places = chain.places();
        let mut violations = Vec::new();
        let mut model = self.before.clone();
        for payment in &self.payments {
            let found = places.get(&payment.id).map_or(&[][..], Vec::as_slice);
            violations.extend(payment.violation(found));
            if !found.is_empty() {
                let paid = payment.amount.saturating_add(payment.fee);
                model
                    .entry(payment.from)
                    .and_modify(|balance| *balance = balance.saturating_sub(paid));
                model
                    .entry(payment.to)
                    .and_modify(|balance| *balance = balance.saturating_add(payment.amount));
            }
        }
        for (account, expected) in &model {
            let found = after.get(account);
            if found != Some(expected) {
                violations.push(format!(
                    "{account} has {found:?} uFTNS, the payments in the chain leave {expected}"
                ));
            }
        }
        violations
    }
}

impl Payment {
    fn violation(&self, found: &[Height]) -> Option<String> {
        let Self {
            id,
            acknowledged,
            refusal,
            ..
        } = self;
        match (found, self.final_at) {
            ([], _) if *acknowledged > Acknowledged::Nothing => Some(format!(
                "{id} was acknowledged as {acknowledged:?} and is in no block (refusal: \
                 {refusal:?})"
            )),
            ([], _) => None,
            ([_], _) if refusal.is_some() => Some(format!("{id} is in a block, but: {refusal:?}")),
            ([height], Some(said)) if *height != said => Some(format!(
                "{id} was final in block {said} and is in block {height}"
            )),
            ([_], _) => None,
            (twice, _) => Some(format!("{id} is in {} blocks: {twice:?}", twice.len())),
        }
    }
}
