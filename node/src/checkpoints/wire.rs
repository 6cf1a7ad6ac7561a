//! What travels on lane "checkpoint", from an agent's host to a holder and back.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{AgentId, Hash};

/// A checkpoint as it travels and lies on disks.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct Sealed {
    pub(super) agent: AgentId,
    /// Rises with each change: microseconds since the Unix epoch, so that it also does after a lost disk.
    pub(super) version: u64,
    pub(super) nonce: [u8; 24],
    pub(super) ciphertext: Vec<u8>,
    pub(super) checksum: Hash,
}

#[derive(Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) enum Request {
    /// Answered with `Option<u64>`: the version of the copy, if that is whole.
    Verify(AgentId),
    /// Answered with `Option<Sealed>`.
    Get(AgentId),
    /// Answered with `()`, once it is on disk.
    Put(Sealed),
}
