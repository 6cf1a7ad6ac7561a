//! Signing records: how many blocks each validator has signed and missed, across epochs and
//! restarts.
//!
//! A block counts as signed if its certificate has the validator's signature, or if the vote
//! arrives within [`MISSED_MS`] after the block became final. It counts as missed only if the
//! [`MissedVoteTracker`] has heard nothing from the validator for that long, while this node
//! received the votes of others. In any other case this node cannot know, and counts nothing. So
//! only a validator counts missed blocks, and never its own.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_chain_core::LedgerStore;
use mesh30k_consensus::storage::StoreError;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::types::{Height, NodeId, TimeMs};

use super::missed_votes::{MISSED_MS, MissedVoteTracker};

/// Maximum number of records. Beyond it, that of the former validator with the lowest id is
/// deleted.
const RECORDS_MAX: usize = 256;
/// Maximum number of final blocks that wait for late votes.
const OPEN_BLOCKS_MAX: usize = 4_096;
/// Number of heights above the last final block for which votes are remembered.
const EARLY_BLOCKS_MAX: u64 = 64;

/// The blocks of one validator that this node has counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SigningCounts {
    /// The first block that was counted.
    pub since: Height,
    pub signed_blocks: u64,
    pub missed_blocks: u64,
}

/// A final block that waits for late votes.
#[derive(Debug)]
struct OpenBlock {
    height: Height,
    /// The monotonic time at which it became final on this node.
    final_at: TimeMs,
    unsigned: BTreeSet<NodeId>,
    /// Whether a vote for it reached this node. If not, this node was cut off or catching up.
    has_votes: bool,
}

/// Counts the votes of all validators.
#[derive(Debug, Default)]
pub(crate) struct SigningRecords {
    counts: BTreeMap<NodeId, SigningCounts>,
    tip: Height,
    /// The voters of the blocks that are not final yet.
    early: BTreeMap<Height, BTreeSet<NodeId>>,
    /// Oldest first.
    open: VecDeque<OpenBlock>,
}

impl SigningRecords {
    /// Reads the counts of the node's earlier runs.
    pub(crate) fn load(store: &LedgerStore) -> Result<Self, StoreError> {
        let Some(bytes) = store.signing_records()? else {
            return Ok(Self::default());
        };
        let counts = decode(&bytes, bytes.len()).map_err(|error| StoreError::Corrupt {
            reason: format!("cannot decode the signing records: {error}"),
        })?;
        Ok(Self {
            counts,
            ..Self::default()
        })
    }

    /// Lets the next block's commit store the counts.
    pub(crate) fn save(&self, store: &LedgerStore) {
        store.stage_signing_records(encode(&self.counts));
    }

    pub(crate) fn of(&self, validator: NodeId) -> Option<SigningCounts> {
        self.counts.get(&validator).copied()
    }

    /// Records a vote that `from` has sent to this node, or that this node has cast.
    pub(crate) fn on_vote(&mut self, from: NodeId, height: Height) {
        let Some(counts) = self.counts.get_mut(&from) else {
            return;
        };

        if height > self.tip {
            if height.0 - self.tip.0 <= EARLY_BLOCKS_MAX {
                self.early.entry(height).or_default().insert(from);
            }
            return;
        }
        let mut newest_first = self.open.iter_mut().rev();
        if let Some(block) = newest_first.find(|block| block.height == height)
            && block.unsigned.remove(&from)
        {
            counts.signed_blocks += 1;
        }
    }

    /// Records a final block, and the validators in its certificate.
    pub(crate) fn on_final(
        &mut self,
        now: TimeMs,
        height: Height,
        validators: &BTreeSet<NodeId>,
        certified_by: impl IntoIterator<Item = NodeId>,
    ) {
        let mut voters = self.early.remove(&height).unwrap_or_default();
        let has_votes = !voters.is_empty();
        voters.extend(certified_by);
        self.early.retain(|early, _| *early > height);
        self.tip = height;

        for node in validators {
            let counts = self.counts.entry(*node).or_insert(SigningCounts {
                since: height,
                ..SigningCounts::default()
            });
            counts.signed_blocks += u64::from(voters.contains(node));
        }
        if self.counts.len() > RECORDS_MAX
            && let Some(&former) = self.counts.keys().find(|node| !validators.contains(node))
        {
            self.counts.remove(&former);
        }

        if self.open.len() >= OPEN_BLOCKS_MAX {
            self.open.pop_front();
        }
        self.open.push_back(OpenBlock {
            height,
            final_at: now,
            unsigned: validators - &voters,
            has_votes,
        });
    }

    /// Counts the misses of the blocks whose late votes are overdue. `tracker` must have seen the
    /// last block that [`Self::on_final`] has recorded. It is `None` on an observer.
    pub(crate) fn count_missed(&mut self, now: TimeMs, tracker: Option<&MissedVoteTracker>) {
        while let Some(block) = self
            .open
            .pop_front_if(|block| now.since_ms(block.final_at) >= MISSED_MS)
        {
            let Some(tracker) = tracker.filter(|_| block.has_votes) else {
                continue;
            };
            let later_blocks = self.open.len() as u64;
            for node in block.unsigned {
                if tracker.streak(node) > later_blocks
                    && let Some(counts) = self.counts.get_mut(&node)
                {
                    counts.missed_blocks += 1;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAST: NodeId = NodeId(1);
    const SLOW: NodeId = NodeId(2);

    /// A validator's view of a chain with one block a second, which only `FAST` certifies.
    #[derive(Default)]
    struct View {
        records: SigningRecords,
        tracker: MissedVoteTracker,
    }

    impl View {
        fn vote(&mut self, from: NodeId, height: u64) {
            self.tracker.on_vote(from);
            self.records.on_vote(from, Height(height));
        }

        fn finalise(&mut self, height: u64) {
            let now = TimeMs(height * 1_000);
            let validators = BTreeSet::from([FAST, SLOW]);
            self.tracker.on_final(now, [SLOW]);
            self.records
                .on_final(now, Height(height), &validators, [FAST]);
            self.records.count_missed(now, Some(&self.tracker));
        }

        fn signed_and_missed(&self, node: NodeId) -> (u64, u64) {
            let counts = self.records.of(node).unwrap();
            (counts.signed_blocks, counts.missed_blocks)
        }
    }

    #[test]
    fn early_and_late_votes_count_once() {
        let mut view = View::default();
        view.finalise(1);
        for height in 2..=30 {
            view.vote(FAST, height);
            if height % 2 == 0 {
                view.vote(SLOW, height);
            }
            view.finalise(height);
            view.vote(SLOW, height);
            view.vote(SLOW, height);
        }
        assert_eq!(view.signed_and_missed(FAST), (30, 0));
        assert_eq!(view.signed_and_missed(SLOW), (29, 0));
    }

    #[test]
    fn silent_validator_misses_blocks_and_cannot_sign_them_later() {
        let mut view = View::default();
        for height in 1..=30 {
            view.vote(FAST, height);
            view.finalise(height);
        }
        assert_eq!(view.signed_and_missed(SLOW), (0, 19), "blocks 2 to 20");

        view.vote(SLOW, 20);
        view.vote(SLOW, 1_000);
        assert_eq!(view.signed_and_missed(SLOW), (0, 19));
        assert!(view.records.early.is_empty());
    }

    #[test]
    fn validator_that_is_too_slow_to_vote_misses_nothing() {
        let mut view = View::default();
        for height in 1..=30 {
            view.vote(FAST, height);
            view.finalise(height);
            view.tracker.on_vote(SLOW);
        }
        assert_eq!(view.signed_and_missed(SLOW), (0, 0));
    }

    #[test]
    fn node_that_receives_only_certificates_counts_no_miss() {
        let mut view = View::default();
        for height in 1..=30 {
            view.finalise(height);
        }
        assert_eq!(view.signed_and_missed(FAST), (30, 0));
        assert_eq!(view.signed_and_missed(SLOW), (0, 0));
    }

    #[test]
    fn former_validators_keep_their_records_up_to_the_limit() {
        let mut records = SigningRecords::default();
        let last = RECORDS_MAX as u64 + 1;
        for id in 1..=last {
            let validators = BTreeSet::from([NodeId(id)]);
            records.on_final(TimeMs(0), Height(id), &validators, [NodeId(id)]);
        }
        assert_eq!(records.of(NodeId(1)), None);
        assert_eq!(records.of(NodeId(2)).unwrap().since, Height(2));
        assert_eq!(records.counts.len(), RECORDS_MAX);
    }
}
