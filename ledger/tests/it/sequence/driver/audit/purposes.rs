//! Auditor model of task purposes and the penalty for overstating one.

use super::{Auditor, standing};
use mesh30k_ledger::features::purpose::Purpose;
use mesh30k_ledger::types::{AccountId, TxId};
use std::collections::BTreeMap;

pub struct Declaration {
    purpose: Purpose,
    in_force: Purpose,
    opener: AccountId,
    /// The maximum total payment for the task's parts.
    size: i128,
    words: BTreeMap<AccountId, Purpose>,
    paid_for: bool,
}

impl Auditor {
    pub(super) fn purpose(&self, task: &TxId) -> Option<Purpose> {
        self.purposes.get(task).map(|declared| declared.in_force)
    }

    pub(super) fn declared(&mut self, opener: AccountId, task: TxId, purpose: Purpose) {
        let locked = &self.escrows[&task];
        assert_eq!(locked.opener, opener, "audit: a non-owner declared a purpose");
        let size = locked.amount * (locked.open_parts + locked.released.len() as i128);
        let declared =
            Declaration { purpose, in_force: purpose, opener, size, words: BTreeMap::new(), paid_for: false };
        assert!(self.purposes.insert(task, declared).is_none(), "audit: a purpose was declared twice");
    }

    /// Changes the task's effective purpose when the latest opinions of two reviewers agree.
    ///
    /// The opener pays a penalty the first time that the new purpose has a lower priority than the declared one. The
    /// penalty is the task's maximum payment times the relative drop in priority, plus 10 % of that payment. It is
    /// limited by the opener's balance.
    pub(super) fn reclassified(&mut self, reviewer: AccountId, task: TxId, purpose: Purpose) {
        let declared = self.purposes.get_mut(&task).expect("audit: an undeclared purpose was reclassified");
        assert_ne!(declared.in_force, purpose, "audit: what counts was said again");
        declared.words.insert(reviewer, purpose);
        if declared.words.values().filter(|word| **word == purpose).count() < 2 {
            return;
        }
        declared.in_force = purpose;
        declared.words.clear();
        let listed = self.books[&declared.opener].listed;
        let (was, is) = (worth(declared.purpose, listed), worth(purpose, listed));
        if is >= was || declared.paid_for {
            return;
        }
        declared.paid_for = true;
        let (opener, size) = (declared.opener, declared.size);
        let due = (size * (was - is) + was - 1) / was + (size + 9) / 10;
        let paid = due.min(self.books[&opener].free);
        self.debit(opener, paid);
        self.treasury += paid;
        self.judged(opener, standing::TOO_HIGH);
    }
}

/// Returns the priority factor of a purpose, in tenths.
const fn worth(purpose: Purpose, listed: bool) -> i128 {
    match purpose {
        Purpose::ClimateAdaptation => 50,
        Purpose::DisasterResponse => 40,
        Purpose::RenewableOptimisation => 35,
        Purpose::SustainableAgriculture => 30,
        Purpose::ClimateScience => 25,
        Purpose::Education if listed => 20,
        Purpose::Education | Purpose::GeneralResearch => 10,
        Purpose::Luxury => 2,
        Purpose::ProofOfWork => 1,
    }
}
