//! The amounts that the node's tasks may still have to pay. Results are delivered before they are
//! paid, so two tasks must not both plan to spend the same balance.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{AccountId, Hash, Uftns};
use parking_lot::Mutex;

/// The most that each task can still take from its payer's balance.
#[derive(Default)]
pub(crate) struct Commitments(Mutex<BTreeMap<(AccountId, Hash), Uftns>>);

impl Commitments {
    pub(crate) fn set(&self, payer: AccountId, task: Hash, amount: Uftns) {
        let mut commitments = self.0.lock();
        if amount.is_zero() {
            commitments.remove(&(payer, task));
        } else {
            commitments.insert((payer, task), amount);
        }
    }

    /// Returns the sum for all tasks of `payer` but one.
    pub(crate) fn of_others(&self, payer: AccountId, task: Hash) -> Uftns {
        let commitments = self.0.lock();
        let others = commitments
            .iter()
            .filter(|((account, id), _)| *account == payer && *id != task);
        others.fold(Uftns::ZERO, |sum, (_, amount)| sum.saturating_add(*amount))
    }
}
