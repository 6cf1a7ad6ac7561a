//! Sector deltas: the updates that a sector's voters publish to other nodes.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::{self, CodecError};
use mesh30k_ledger::types::SectorId;

use super::{Lease, SectorState};
use crate::conflict::Quarantine;
use crate::fencing::FencingToken;
use crate::heartbeat::CommittedBatch;

/// Maximum size of an encoded delta, in bytes. The complete state of a full sector fits.
pub const MAX_SECTOR_DELTA_BYTES: usize = 64 << 20;

/// All changes to a sector between two log positions.
///
/// The coordinator gossips consecutive deltas. A reader that has missed some can request a delta
/// from its own position, or from the start of the log ([`FencingToken::NONE`]). The batches carry
/// their hosts' signatures.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SectorDelta {
    pub sector: SectorId,
    /// Start position of the delta. The reader must already have applied the log up to this
    /// position.
    pub from: FencingToken,
    /// The reader's position after applying the delta.
    pub to: FencingToken,
    /// Batches committed after `from` and not yet superseded, in log order.
    pub batches: Vec<CommittedBatch>,
    /// Leases granted after `from` and not replaced since.
    pub leases: Vec<Lease>,
    /// The set of quarantined agents, if it changed after `from`.
    pub quarantine: Option<Quarantine>,
}

impl SectorDelta {
    /// Returns the changes in `state` after `from`.
    pub fn of(state: &SectorState, from: FencingToken) -> Self {
        let batches = state.batches().since(from);
        let batches = batches.iter().map(|batch| (**batch).clone()).collect();
        Self::with_batches(state, from, batches)
    }

    /// Like [`Self::of`], but with the caller's choice of batches.
    pub(super) fn with_batches(
        state: &SectorState,
        from: FencingToken,
        batches: Vec<CommittedBatch>,
    ) -> Self {
        Self {
            sector: state.sector(),
            from,
            to: state.applied(),
            batches,
            leases: state
                .leases()
                .iter()
                .filter(|lease| lease.fencing > from)
                .copied()
                .collect(),
            quarantine: state.conflicts().quarantine().after(from),
        }
    }

    /// Returns `true` if the delta contains no changes.
    pub const fn is_empty(&self) -> bool {
        self.batches.is_empty() && self.leases.is_empty() && self.quarantine.is_none()
    }

    /// Returns the canonical encoding.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a delta.
    ///
    /// # Errors
    /// Returns a [`CodecError`] if the input is not canonical or is too large.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode(bytes, MAX_SECTOR_DELTA_BYTES)
    }
}
