//! Auditor model of deadlines. Unlike the ledger, it never moves a deadline: its clock stops during
//! a global freeze.

use super::Auditor;
use mesh30k_ledger::types::{AccountId, Hash, TimeMs};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct Clock {
    pub is_frozen: bool,
    /// Block time without the global freezes.
    pub running_ms: u64,
    /// Maps each escrow and queued award to its end in running time.
    pub ends: BTreeMap<Hash, u64>,
    /// The ends of unbondings in running time.
    pub unbondings: BTreeSet<(u64, AccountId)>,
}

impl Auditor {
    /// Converts a future block time to running time.
    pub(super) fn running_ms(&self, at: TimeMs) -> u64 {
        assert!(
            !self.clock.is_frozen && at > self.now,
            "audit: a deadline was set in a freeze or in the past"
        );
        self.clock.running_ms + at.0 - self.now.0
    }

    pub(super) fn set_deadline(&mut self, id: Hash, at: TimeMs) {
        self.clock.ends.insert(id, self.running_ms(at));
    }

    pub(super) fn must_be_due(&self, id: &Hash) {
        assert!(
            self.clock.ends[id] <= self.clock.running_ms,
            "audit: {id} ended early"
        );
    }

    /// Releases unbonded stake, and checks that the block has kept every deadline. Call it after
    /// the due events.
    pub fn check_deadlines(&mut self) {
        let Clock {
            is_frozen,
            running_ms,
            ..
        } = self.clock;
        while let Some((_, id)) = self
            .clock
            .unbondings
            .first()
            .copied()
            .filter(|(end, _)| *end <= running_ms)
        {
            self.clock.unbondings.pop_first();
            self.unbonded(id);
        }
        let first = self.clock.ends.iter().min_by_key(|(_, end)| **end);
        assert!(
            first.is_none_or(|(_, end)| *end > running_ms),
            "audit: {first:?} is overdue"
        );
        if is_frozen && first.is_some() {
            self.reach("deadline paused");
        }
    }
}
