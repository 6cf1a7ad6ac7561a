//! A voter's copy of the conflict log, which outlives the sector's Raft group.

use std::collections::BTreeSet;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::types::Hash;

use super::log::HISTORY_MAX;
use super::{Case, ConflictLog};

/// The history of a conflict log, kept until the sector's next generation has inherited it.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct LogCopy {
    /// The latest generation whose log contains `history`, apart from the `unconfirmed` records.
    generation: u32,
    /// The number of the newest record that was copied from that generation.
    last: u64,
    history: Vec<Case>,
    /// Earlier records that no coordinator has accepted yet.
    unconfirmed: Vec<Case>,
}

impl LogCopy {
    /// Copies the log of `generation` if it supersedes this copy, and returns whether it did. A log
    /// is skipped while it is being replayed after a restart, or until it has inherited this copy.
    pub fn follow(&mut self, generation: u32, log: &ConflictLog) -> bool {
        let is_newer =
            (generation == self.generation || self.history.is_empty()) && log.last() > self.last;
        if is_newer {
            self.generation = generation;
            self.last = log.last();
            self.history = log.history().cloned().collect();
        }
        is_newer
    }

    /// Returns the records that `generation` has yet to inherit, oldest first.
    pub fn pending(&self, generation: u32) -> Vec<Case> {
        let history: &[Case] = if generation > self.generation {
            &self.history
        } else {
            &[]
        };
        let mut seen = BTreeSet::new();
        self.unconfirmed
            .iter()
            .chain(history)
            .filter(|case| seen.insert(case.content_hash()))
            .cloned()
            .collect()
    }

    /// Records that `generation` has committed the pending records, except for `unconfirmed`.
    pub fn on_inherited(&mut self, generation: u32, mut unconfirmed: Vec<Case>) {
        self.unconfirmed = unconfirmed.split_off(unconfirmed.len().saturating_sub(HISTORY_MAX));
        if generation > self.generation {
            self.generation = generation;
            self.last = 0;
        }
    }

    /// Returns the encoding, preceded by its checksum.
    pub fn to_bytes(&self) -> Vec<u8> {
        let body = encode(self);
        [Hash::of(&body).0.as_slice(), body.as_slice()].concat()
    }

    /// Decodes the output of [`Self::to_bytes`]. Returns `None` if it is damaged.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (checksum, body) = bytes.split_first_chunk::<32>()?;
        if Hash::of(body).0 == *checksum {
            decode(body, body.len()).ok()
        } else {
            None
        }
    }
}
