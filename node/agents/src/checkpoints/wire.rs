//! Messages on the "checkpoint" lane, between an agent's host and its replica holders.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{AgentId, Hash};
use mesh30k_runtime::request::DISK_TIME;
use mesh30k_runtime::{lanes, requests};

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

requests! {
    /// A holder serves one request at a time, so each may wait for the write of another.
    pub(crate) enum ReplicaRequest on lanes::CHECKPOINT {
        /// Requests the version of the stored replica, if it is intact.
        Verify { agent: AgentId } -> Option<u64>, within DISK_TIME;
        /// Requests the stored replica.
        Get { agent: AgentId } -> Option<EncryptedCheckpoint>, within DISK_TIME;
        /// Stores a replica. The answer is sent after the replica is on disk.
        Put(EncryptedCheckpoint) -> (), within DISK_TIME;
    }
}
