//! Entries of a sector's Raft log, and the effects of applying them.

use super::{Lease, LeaseError, LeaseGrant};
use crate::conflict::{Case, Conflict, Resolution};
use crate::heartbeat::{CommittedBatch, SignedHostBatch, StoreError};
use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::{self, CodecError};
use mesh30k_ledger::types::NodeId;
use std::sync::Arc;

/// Maximum size of an encoded entry, in bytes.
pub const MAX_SECTOR_ENTRY_BYTES: usize = 1 << 20;

/// An entry in a sector's Raft log. Add new variants only at the end, to keep the encoding stable.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SectorEntry {
    /// The newest heartbeat batch of each of several hosts.
    HostBatches(Vec<SignedHostBatch>),
    /// Lease grants for cluster leads.
    Leases(Vec<LeaseGrant>),
    /// Conflicts that the coordinator has checked.
    Conflicts(Vec<Conflict>),
    /// Conflict resolutions, each with its case number.
    Resolutions(Vec<(u64, Resolution)>),
    /// A part of the history of an earlier generation's conflict log.
    Inherited(Vec<Case>),
    /// [`Self::Leases`] and then [`Self::HostBatches`], for the cost of one entry.
    LeasesAndBatches(Vec<LeaseGrant>, Vec<SignedHostBatch>),
}

/// A change made by applying an entry, or the reason why part of the entry had no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SectorEffect {
    /// A batch was added to the registry.
    Batch(Arc<CommittedBatch>),
    /// A batch was rejected.
    BatchRefused {
        host: NodeId,
        sequence: u64,
        /// Set if the host must send a full batch.
        needs_full: bool,
        /// The newest stored sequence number of the host.
        newest: u64,
    },
    /// A lease was granted.
    Lease(Lease),
    /// A lease grant was rejected.
    LeaseRefused(LeaseError),
    /// The entry is malformed, so every voter skips it. A voter does not append an entry with an
    /// unknown variant.
    Unreadable,
}

impl SectorEntry {
    /// Returns the canonical encoding.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes an entry.
    ///
    /// # Errors
    /// Returns a [`CodecError`] if the input is not canonical or is too large.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode(bytes, MAX_SECTOR_ENTRY_BYTES)
    }
}

impl SectorEffect {
    pub(super) const fn refused_batch(
        error: &StoreError,
        host: NodeId,
        sequence: u64,
        newest: u64,
    ) -> Self {
        Self::BatchRefused {
            host,
            sequence,
            needs_full: error.needs_full(),
            newest,
        }
    }
}
