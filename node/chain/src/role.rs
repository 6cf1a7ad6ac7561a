//! This node's role in the current epoch: validator or observer.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mesh30k_chain_core::{Core, SharedCore};
use mesh30k_consensus::raft::Group;
use mesh30k_consensus::storage::blocking::is_disk_stalled;
use mesh30k_ledger::finality::{Certificate, Header};
use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::clock;
use mesh30k_runtime::disk::DiskHandle;
use mesh30k_runtime::raft::RaftRuntime;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use crate::validator::missed_votes::MissedVoteTracker;
use crate::validator::signing_records::SigningRecords;

/// The state that exists only on a validator.
pub(crate) struct ValidatorSide {
    pub(crate) shared: Arc<SharedCore>,
    pub(crate) group: Group<RaftRuntime>,
    pub(crate) vote_tracker: Mutex<MissedVoteTracker>,
}

impl ValidatorSide {
    /// Locks the core for a status report. Returns `None` instead of waiting if the disk is stalled
    /// and the lock is held.
    pub(crate) fn core_unless_stalled(&self) -> Option<std::sync::MutexGuard<'_, Core>> {
        if is_disk_stalled() {
            return self.shared.try_core();
        }
        Some(self.shared.core())
    }

    /// Returns the lowest block that is not final, and the validators that it waits for.
    pub(crate) fn awaited_votes(&self) -> Option<(Header, Vec<NodeId>)> {
        let core = self.core_unless_stalled()?;
        let (header, missing) = core.tracker.awaited_votes()?;
        // Validators vote only after the agreement. While it is incomplete, name only the
        // validators that are absent from it.
        match core.absent_validators() {
            Some((_, absent)) => Some((header, absent)),
            None => Some((header, missing)),
        }
    }
}

/// Holds the validator's state while this node has a seat. Clones share the same state.
#[derive(Clone)]
pub(crate) struct ConsensusRole(Arc<Inner>);

struct Inner {
    disk: DiskHandle,
    validator: watch::Sender<Option<Arc<ValidatorSide>>>,
    /// The proposer of the last final block, which is probably the current leader.
    proposer: AtomicU64,
    /// The votes that are missing from this epoch's certificates.
    certified_votes: Mutex<MissedVoteTracker>,
    signing_records: Mutex<SigningRecords>,
}

impl ConsensusRole {
    pub(crate) fn new(disk: DiskHandle, signing_records: SigningRecords) -> Self {
        Self(Arc::new(Inner {
            validator: watch::Sender::new(None),
            proposer: AtomicU64::new(0),
            certified_votes: Mutex::default(),
            signing_records: Mutex::new(signing_records),
            disk,
        }))
    }

    pub(crate) fn validator(&self) -> Option<Arc<ValidatorSide>> {
        self.0.validator.borrow().clone()
    }

    pub(crate) fn changes(&self) -> watch::Receiver<Option<Arc<ValidatorSide>>> {
        self.0.validator.subscribe()
    }

    /// Sets this node's role for the new epoch. `None` means that it is not a validator.
    pub(crate) fn set_validator(&self, side: Option<ValidatorSide>) {
        if let Some(side) = &side {
            side.shared.core().set_read_only(self.0.disk.is_read_only());
        }
        self.0.validator.send_replace(side.map(Arc::new));
        *self.certified_votes() = MissedVoteTracker::default();
    }

    pub(crate) fn certified_votes(&self) -> MutexGuard<'_, MissedVoteTracker> {
        self.0.certified_votes.lock()
    }

    pub(crate) fn signing_records(&self) -> MutexGuard<'_, SigningRecords> {
        self.0.signing_records.lock()
    }

    /// Records which of the validators have signed a final block.
    pub(crate) fn on_certificate(&self, certificate: &Certificate, validators: &BTreeSet<NodeId>) {
        let now = clock::monotonic();
        let signers = certificate.signatures.iter().map(|signed| signed.node);

        let mut certified = self.certified_votes();
        certified.on_final(now, validators.iter().copied());
        for node in signers.clone() {
            certified.on_vote(node);
        }
        drop(certified);

        let side = self.validator();
        let all_votes = side.as_ref().map(|side| side.vote_tracker());
        let mut records = self.signing_records();
        records.on_final(now, certificate.height, validators, signers);
        records.count_missed(now, all_votes.as_deref());
    }

    /// Sets the validator core's read-only mode. Has no effect on an observer, which checks the
    /// disk itself.
    pub(crate) fn set_read_only(&self, read_only: bool) {
        if let Some(side) = self.validator() {
            side.shared.core().set_read_only(read_only);
            side.shared.wake();
        }
    }

    /// Returns this node's best guess at the leader of the global Raft group.
    pub(crate) fn likely_leader(&self) -> Option<NodeId> {
        let proposer = NodeId(self.0.proposer.load(Ordering::Relaxed));
        match self.validator() {
            Some(side) => side.group.leader().map(NodeId),
            None => (proposer != NodeId(0)).then_some(proposer),
        }
    }

    pub(crate) fn set_last_proposer(&self, proposer: NodeId) {
        self.0.proposer.store(proposer.0, Ordering::Relaxed);
    }
}
