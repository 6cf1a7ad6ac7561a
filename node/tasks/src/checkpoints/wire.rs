//! Messages on the "checkpoint" lane, between an agent's host and its replica holders.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{AgentId, Hash};

/// An encrypted agent checkpoint, as sent over the network and stored on disk.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct EncryptedCheckpoint {
    pub(crate) agent: AgentId,
    /// Increases with each change. The version is a timestamp in microseconds since the Unix epoch,
    /// so it keeps increasing even if the host loses its disk.
    pub(crate) version: u64,
    pub(crate) nonce: [u8; 24],
    pub(crate) ciphertext: Vec<u8>,
    pub(crate) checksum: Hash,
}

#[derive(Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) enum Request {
    /// Requests the version of the stored replica. The response is `Option<u64>`, and is `None` if
    /// there is no intact replica.
    Verify(AgentId),
    /// Requests the stored replica. The response is `Option<EncryptedCheckpoint>`.
    Get(AgentId),
    /// Stores a replica. The response is `()`, sent after the replica is on disk.
    Put(EncryptedCheckpoint),
}
