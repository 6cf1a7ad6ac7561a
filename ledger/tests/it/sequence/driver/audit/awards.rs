//! Auditor model of the reviewers' majority, and of awards.

use super::Auditor;
use mesh30k_ledger::features::awards::AwardTerms;
use mesh30k_ledger::types::{AccountId, Contribution, Hash, PERIOD_MS};
use std::collections::BTreeSet;

/// The daily limit of all awards.
pub const AWARDS_PER_DAY: u64 = 5_000_000;
const TIMELOCK_MS: u64 = 2_000;

pub enum Stage {
    Endorsing(BTreeSet<AccountId>),
    Queued(AwardTerms),
    Decided,
}

impl Auditor {
    /// Adds an endorser, and returns whether at least two and more than half of the eligible
    /// reviewers agree. Jailed reviewers and the beneficiary are not eligible.
    pub(super) fn is_majority(
        &self,
        endorsers: &mut BTreeSet<AccountId>,
        sender: AccountId,
        of: AccountId,
    ) -> bool {
        let eligible: BTreeSet<_> = self
            .reviewers
            .iter()
            .filter(|id| **id != of && !self.is_jailed(id))
            .collect();
        assert!(
            eligible.contains(&sender),
            "audit: {sender} may not endorse this"
        );
        endorsers.insert(sender);
        endorsers.retain(|id| eligible.contains(id));
        endorsers.len() >= 2 && 2 * endorsers.len() > eligible.len()
    }

    fn fund(&mut self, terms: &AwardTerms) -> &mut i128 {
        if terms.kind == Contribution::Climate {
            &mut self.carbon_pool
        } else {
            &mut self.treasury
        }
    }

    pub(super) fn endorse_award(&mut self, sender: AccountId, terms: AwardTerms) {
        let id = terms.id();
        let amount = i128::from(terms.amount.0);
        let mut endorsers = match self.awards.insert(id, Stage::Queued(terms)) {
            None => BTreeSet::new(),
            Some(Stage::Endorsing(endorsers)) => endorsers,
            Some(_) => panic!("audit: an award was approved twice"),
        };
        if !self.is_majority(&mut endorsers, sender, terms.to) {
            self.awards.insert(id, Stage::Endorsing(endorsers));
            return;
        }
        let today = self.awarded.entry(self.now.0 / PERIOD_MS).or_default();
        *today += terms.amount.0;
        assert!(
            *today <= AWARDS_PER_DAY && *self.fund(&terms) >= amount,
            "audit: an award exceeds a limit"
        );
        *self.fund(&terms) -= amount;
        self.set_deadline(id, self.now.plus_ms(TIMELOCK_MS));
    }

    pub(super) fn cancel_award(&mut self, sender: AccountId, id: Hash) {
        assert_eq!(
            sender,
            crate::common::id_of(&crate::common::operator()),
            "audit: only the guardian may cancel"
        );
        match self.awards.insert(id, Stage::Decided) {
            Some(Stage::Endorsing(_)) => {}
            Some(Stage::Queued(terms)) => {
                *self.fund(&terms) += i128::from(terms.amount.0);
                self.clock.ends.remove(&id);
                self.reach("queued award cancelled");
            }
            _ => panic!("audit: an unknown or decided award was cancelled"),
        }
    }

    pub(super) fn pay_award(&mut self, id: Hash) {
        let Some(Stage::Queued(terms)) = self.awards.insert(id, Stage::Decided) else {
            panic!("audit: not queued")
        };
        self.must_be_due(&id);
        self.clock.ends.remove(&id);
        self.credit(terms.to, terms.amount.0.into());
    }
}
