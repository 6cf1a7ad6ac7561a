//! A voter's copy of the conflict log, which outlives the sector's Raft group.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::types::Hash;

use super::{Case, ConflictLog};

/// The history of a conflict log, kept until the sector's next generation has inherited it.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct LogCopy {
    /// The latest generation that is known to have the history.
    generation: u32,
    /// The number of the newest record that was copied from that generation.
    last: u64,
    history: Vec<Case>,
}

impl LogCopy {
    /// Copies the log of `generation` if it supersedes this copy, and returns whether it did. A log that is being
    /// replayed after a restart does not, and neither does one that has yet to inherit this copy.
    pub fn follow(&mut self, generation: u32, log: &ConflictLog) -> bool {
        let is_newer = (generation == self.generation || self.history.is_empty()) && log.last() > self.last;
        if is_newer {
            *self = Self { generation, last: log.last(), history: log.history().cloned().collect() };
        }
        is_newer
    }

    /// Returns the history that `generation` has yet to inherit, if any.
    #[must_use]
    pub fn pending(&self, generation: u32) -> Option<&[Case]> {
        (generation > self.generation && !self.history.is_empty()).then_some(self.history.as_slice())
    }

    /// Records that `generation` has committed all of the pending history.
    pub const fn on_inherited(&mut self, generation: u32) {
        self.generation = generation;
        self.last = 0;
    }

    /// Returns the encoding, preceded by its checksum.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let body = encode(self);
        [Hash::of(&body).0.as_slice(), body.as_slice()].concat()
    }

    /// Decodes the output of [`Self::to_bytes`]. Returns `None` if it is damaged.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (checksum, body) = bytes.split_first_chunk::<32>()?;
        if Hash::of(body).0 == *checksum { decode(body, body.len()).ok() } else { None }
    }
}
