//! Missed-vote tracker.
//!
//! A certificate needs only a quorum of votes, so certificates do not reveal that one validator has
//! stopped signing. Only the other validators receive every vote, so they track which votes are
//! missing. Any other node can track only the certificates, and needs a second sign of a fault.
//!
//! A validator with a slow disk or link may see every block become final before it can vote. It
//! then tells the others so, and they do not report it.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{NodeId, TimeMs};
use parking_lot::MutexGuard;

use crate::role::ValidatorSide;

/// Minimum number of consecutive missed votes before a validator is reported. An idle chain makes
/// these blocks in 15 s.
const MISSED_BLOCKS: u64 = 3;
/// Minimum duration of a streak of missed votes before a validator is reported, in ms.
pub(crate) const MISSED_MS: u64 = 10_000;

/// A streak of final blocks without a vote from one validator.
#[derive(Clone, Copy, Debug)]
struct Gap {
    blocks: u64,
    first: TimeMs,
    last: TimeMs,
}

/// Tracks the missed votes of the other validators in one epoch.
#[derive(Debug, Default)]
pub(crate) struct MissedVoteTracker(BTreeMap<NodeId, Gap>);

impl MissedVoteTracker {
    /// Records a vote, even if it arrives after the block became final. The votes of a distant
    /// validator may always arrive too late to be in a certificate.
    pub(crate) fn on_vote(&mut self, from: NodeId) {
        self.0.remove(&from);
    }

    pub(crate) fn on_final(&mut self, now: TimeMs, others: impl IntoIterator<Item = NodeId>) {
        for node in others {
            let gap = self.0.entry(node).or_insert(Gap {
                blocks: 0,
                first: now,
                last: now,
            });
            gap.blocks = gap.blocks.saturating_add(1);
            gap.last = now;
        }
    }

    /// Returns the length of a validator's current streak, however short it is.
    pub(crate) fn streak(&self, node: NodeId) -> u64 {
        self.0.get(&node).map_or(0, |gap| gap.blocks)
    }

    /// Returns the validators that are not voting, each with its number of missed blocks.
    pub(crate) fn missed(&self) -> Vec<(NodeId, u64)> {
        let is_long =
            |gap: &Gap| gap.blocks >= MISSED_BLOCKS && gap.last.since_ms(gap.first) >= MISSED_MS;
        self.0
            .iter()
            .filter(|(_, gap)| is_long(gap))
            .map(|(node, gap)| (*node, gap.blocks))
            .collect()
    }
}

impl ValidatorSide {
    pub(crate) fn vote_tracker(&self) -> MutexGuard<'_, MissedVoteTracker> {
        self.vote_tracker.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_needs_many_missed_blocks_over_time() {
        let mut call = MissedVoteTracker::default();
        let silent = NodeId(1);
        let late = NodeId(2);
        for ms in 0..100 {
            call.on_final(TimeMs(ms), [silent, late]);
        }
        assert!(call.missed().is_empty(), "a burst of blocks");
        call.on_vote(late);
        for n in 1..=2 {
            call.on_final(TimeMs(n * MISSED_MS), [silent, late]);
        }
        assert_eq!(call.missed(), [(silent, 102)]);
        assert_eq!([silent, late].map(|node| call.streak(node)), [102, 2]);
        call.on_vote(silent);
        assert!(call.missed().is_empty());
    }
}
