//! Whose votes are missing. A certificate needs only a quorum, so a validator that signs nothing looks sound until its vote is needed;
//! only the other validators, who hear all votes, can tell.

use std::collections::BTreeMap;
use std::sync::{MutexGuard, PoisonError};

use mesh30k_ledger::types::{NodeId, TimeMs};

use super::handle::{LedgerHandle, ValidatorSide};

/// A validator is missed when so many blocks in a row became final without a vote of its own,
const MISSED_BLOCKS: u64 = 8;
/// over so long a time.
const MISSED_MS: u64 = 10_000;

/// Blocks that became final since a validator's last vote came.
#[derive(Clone, Copy, Debug)]
struct Gap {
    blocks: u64,
    first: TimeMs,
    last: TimeMs,
}

/// The other validators of one epoch.
#[derive(Debug, Default)]
pub(crate) struct RollCall(BTreeMap<NodeId, Gap>);

impl RollCall {
    /// Late votes count, too: who is far away is in no certificate.
    pub(crate) fn on_vote(&mut self, from: NodeId) {
        self.0.remove(&from);
    }

    pub(crate) fn on_final(&mut self, now: TimeMs, others: impl IntoIterator<Item = NodeId>) {
        for node in others {
            let gap = self.0.entry(node).or_insert(Gap { blocks: 0, first: now, last: now });
            (gap.blocks, gap.last) = (gap.blocks.saturating_add(1), now);
        }
    }

    /// Who is missed, and for how many blocks.
    pub(crate) fn missed(&self) -> Vec<(NodeId, u64)> {
        let is_long = |gap: &Gap| gap.blocks >= MISSED_BLOCKS && gap.last.since_ms(gap.first) >= MISSED_MS;
        self.0.iter().filter(|(_, gap)| is_long(gap)).map(|(node, gap)| (*node, gap.blocks)).collect()
    }
}

impl ValidatorSide {
    pub(crate) fn roll_call(&self) -> MutexGuard<'_, RollCall> {
        self.roll_call.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LedgerHandle {
    /// What a validator has to say of others whose votes do not come, a sentence each.
    #[must_use]
    pub fn missing_votes(&self) -> Vec<String> {
        let missed = self.validator().map(|side| side.roll_call().missed()).unwrap_or_default();
        let sentence = |(node, blocks)| {
            format!(
                "no vote of validator {node} came for the last {blocks} blocks; ask its operator to run \
                 `mesh30k doctor`"
            )
        };
        missed.into_iter().map(sentence).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missed_is_who_gave_no_vote_for_many_blocks_and_a_long_time() {
        let (mut call, silent, late) = (RollCall::default(), NodeId(1), NodeId(2));
        (0..100).for_each(|ms| call.on_final(TimeMs(ms), [silent, late]));
        assert!(call.missed().is_empty(), "a burst of blocks");
        call.on_vote(late);
        (1..=2).for_each(|n| call.on_final(TimeMs(n * MISSED_MS), [silent, late]));
        assert_eq!(call.missed(), [(silent, 102)]);
        call.on_vote(silent);
        assert!(call.missed().is_empty());
    }
}
