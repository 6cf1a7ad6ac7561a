//! The replicated state machine of a sector's Raft group.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::{self, CodecError};
use mesh30k_ledger::types::SectorId;

use super::{
    Lease, LeaseGrant, LeaseTable, PeriodDigest, PeriodDigestError, PeriodDigests, SectorEffect,
    SectorEntry,
};
use crate::conflict::{BrokenChain, ConflictLog, verify_chain};
use crate::fencing::FencingToken;
use crate::heartbeat::{
    BatchError, BatchStore, CommittedBatch, SignedHostBatch, StoreError, VerifiedBatch,
};

/// Maximum size of a snapshot, in bytes.
pub const MAX_SECTOR_SNAPSHOT_BYTES: usize = 64 << 20;

/// The replicated state of a sector: the hosts' newest batches, the cluster leads' leases, the
/// conflict log and the recent period digests.
///
/// The state depends only on the entries and their positions. It reads neither the ledger nor a
/// clock, because those differ between voters.
#[derive(Clone, Debug)]
pub struct SectorState {
    sector: SectorId,
    applied: FencingToken,
    batches: BatchStore,
    leases: LeaseTable,
    seals: PeriodDigests,
    conflicts: ConflictLog,
}

/// The reason why a snapshot was rejected.
#[derive(Debug, thiserror::Error)]
pub enum SectorStateError {
    /// The input is not a canonically encoded snapshot.
    #[error("sector snapshot is not canonically encoded")]
    Codec(#[from] CodecError),
    /// The snapshot belongs to another sector.
    #[error("snapshot belongs to sector {found}, expected sector {expected}")]
    WrongSector { found: SectorId, expected: SectorId },
    /// The snapshot contains an invalid batch.
    #[error("sector snapshot contains an invalid heartbeat batch")]
    Batch(#[from] BatchError),
    /// The snapshot's batches are inconsistent with each other.
    #[error("sector snapshot contains inconsistent heartbeat batches")]
    Store(#[from] StoreError),
    /// The snapshot contains two leases for one cluster, or too many leases.
    #[error("sector snapshot contains invalid leases")]
    Lease(#[from] super::LeaseError),
    /// The snapshot contains duplicate period digests, or too many.
    #[error("sector snapshot contains invalid period digests")]
    Digests(#[from] PeriodDigestError),
    #[error("sector snapshot contains a conflict log with a broken hash chain")]
    Conflicts(#[from] BrokenChain),
}

#[derive(BorshSerialize, BorshDeserialize)]
struct Snapshot {
    sector: SectorId,
    applied: FencingToken,
    batches: Vec<CommittedBatch>,
    leases: Vec<Lease>,
    seals: PeriodDigests,
    conflicts: ConflictLog,
}

impl SectorState {
    /// Creates the state before the first entry.
    pub fn new(sector: SectorId) -> Self {
        Self {
            sector,
            applied: FencingToken::NONE,
            batches: BatchStore::new(),
            leases: LeaseTable::new(),
            seals: PeriodDigests::new(),
            conflicts: ConflictLog::default(),
        }
    }

    /// Applies the entry at `position`. Entries at or before the last applied position are ignored,
    /// so replay after a crash is idempotent.
    pub fn apply(&mut self, position: FencingToken, entry: &[u8]) -> Vec<SectorEffect> {
        if position <= self.applied {
            return Vec::new();
        }
        self.applied = position;

        match SectorEntry::decode(entry) {
            Ok(SectorEntry::HostBatches(batches)) => self.apply_batches(position, batches),
            Ok(SectorEntry::Leases(grants)) => self.apply_grants(position, grants),
            Ok(SectorEntry::LeasesAndBatches(grants, batches)) => {
                let mut effects = self.apply_grants(position, grants);
                effects.extend(self.apply_batches(position, batches));
                effects
            }
            Ok(SectorEntry::Conflicts(conflicts)) => {
                self.conflicts.append(position, conflicts);
                Vec::new()
            }
            Ok(SectorEntry::Resolutions(resolutions)) => {
                self.conflicts.resolve(position, resolutions);
                Vec::new()
            }
            Ok(SectorEntry::Inherited(history)) => {
                self.conflicts.inherit(position, history);
                Vec::new()
            }
            Err(_) => vec![SectorEffect::Unreadable],
        }
    }

    /// Advances past a position that holds a Raft-internal entry.
    pub fn skip(&mut self, position: FencingToken) {
        self.applied = self.applied.max(position);
    }

    fn apply_grants(
        &mut self,
        position: FencingToken,
        grants: Vec<LeaseGrant>,
    ) -> Vec<SectorEffect> {
        self.seals
            .on_grants(&grants, &self.batches, &self.conflicts);
        grants
            .into_iter()
            .map(|grant| self.apply_grant(position, grant))
            .collect()
    }

    fn apply_batches(
        &mut self,
        position: FencingToken,
        batches: Vec<SignedHostBatch>,
    ) -> Vec<SectorEffect> {
        batches
            .into_iter()
            .map(|signed| self.apply_batch(position, signed))
            .collect()
    }

    fn apply_grant(&mut self, position: FencingToken, grant: LeaseGrant) -> SectorEffect {
        match self.leases.grant(position, grant) {
            Ok(lease) => SectorEffect::Lease(lease),
            Err(error) => SectorEffect::LeaseRefused(error),
        }
    }

    fn apply_batch(&mut self, position: FencingToken, signed: SignedHostBatch) -> SectorEffect {
        let host = signed.batch.host;
        let sequence = signed.batch.sequence;

        // The proposer and the readers verify the signature. It cannot be verified here, because
        // the keys are on the ledger and voters may be at different ledger heights.
        let Ok(batch) = VerifiedBatch::trusted(signed) else {
            let newest = self.batches.newest_sequence(host);
            return SectorEffect::BatchRefused {
                host,
                sequence,
                needs_full: false,
                newest,
            };
        };

        match self.batches.put(position, batch) {
            Ok(committed) => SectorEffect::Batch(committed),
            Err(error) => SectorEffect::refused_batch(
                &error,
                host,
                sequence,
                self.batches.newest_sequence(host),
            ),
        }
    }

    pub const fn sector(&self) -> SectorId {
        self.sector
    }

    /// Returns the position of the last applied entry.
    pub const fn applied(&self) -> FencingToken {
        self.applied
    }

    /// Returns the store of current heartbeat batches.
    pub const fn batches(&self) -> &BatchStore {
        &self.batches
    }

    pub const fn leases(&self) -> &LeaseTable {
        &self.leases
    }

    pub const fn conflicts(&self) -> &ConflictLog {
        &self.conflicts
    }

    /// Returns the digest of a period, or `None` if the period has not ended or its digest is no
    /// longer kept.
    pub fn seal(&self, period: u64) -> Option<PeriodDigest> {
        self.seals.of(period)
    }

    /// Encodes the state. Equal states produce identical bytes.
    pub fn snapshot(&self) -> Vec<u8> {
        codec::encode(&Snapshot {
            sector: self.sector,
            applied: self.applied,
            batches: self
                .batches
                .since(FencingToken::NONE)
                .iter()
                .map(|batch| (**batch).clone())
                .collect(),
            leases: self.leases.iter().copied().collect(),
            seals: self.seals.clone(),
            conflicts: self.conflicts.clone(),
        })
    }

    /// Restores the state of `sector` from the output of [`Self::snapshot`].
    ///
    /// # Errors
    /// Returns a [`SectorStateError`] if the snapshot is invalid or belongs to another sector.
    pub fn restore(sector: SectorId, bytes: &[u8]) -> Result<Self, SectorStateError> {
        let snapshot: Snapshot = codec::decode(bytes, MAX_SECTOR_SNAPSHOT_BYTES)?;
        if snapshot.sector != sector {
            return Err(SectorStateError::WrongSector {
                found: snapshot.sector,
                expected: sector,
            });
        }
        snapshot.seals.check()?;
        verify_chain(snapshot.conflicts.chain(0))?;

        let mut state = Self {
            applied: snapshot.applied,
            seals: snapshot.seals,
            conflicts: snapshot.conflicts,
            ..Self::new(sector)
        };
        for CommittedBatch { position, signed } in snapshot.batches {
            state
                .batches
                .put_replicated(position, VerifiedBatch::trusted(signed)?)?;
        }
        for lease in snapshot.leases {
            state.leases.follow(lease)?;
        }
        Ok(state)
    }
}
