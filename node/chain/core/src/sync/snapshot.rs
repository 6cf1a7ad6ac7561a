//! Certified state snapshots: creating them for peers and installing downloaded ones.

use mesh30k_consensus::finality::FinalTip;
use mesh30k_consensus::finality::snapshot::{Assembler, Chunker, Manifest, Pair, SnapshotError};
use mesh30k_consensus::storage::{FrozenScan, ScanLimit, StoreError, Table};
use mesh30k_ledger::features::validators::next_validators;
use mesh30k_ledger::finality::{Commitment, ValidatorSet};
use mesh30k_ledger::pauses;
use mesh30k_ledger::query;
use mesh30k_ledger::restore::{belongs_in_snapshot, restore};
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::validator_set_change::{ValidatorSetChange, VotedSetChange};

use crate::store::{LedgerStore, StoredBlock};

/// Number of state entries per scan.
const STATE_PAGE: usize = 2_048;

/// A point-in-time view of the state after one final block.
///
/// Chunks are built on demand, so little of the state is in memory at any time.
pub struct SnapshotView<'a> {
    /// The chunk list and the finality proof.
    pub manifest: Manifest,
    /// The first key of each chunk.
    starts: Vec<Vec<u8>>,
    scan: FrozenScan<'a>,
}

/// An error from creating or installing a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotFailed {
    /// The snapshot is invalid or exceeds a limit.
    #[error("the snapshot was rejected")]
    Refused(#[from] SnapshotError),
    /// The snapshot is certified, but does not descend from this node's last final block.
    #[error("the snapshot is on another branch, and would undo final blocks")]
    Forked,
    /// The state cannot be read.
    #[error("cannot read the ledger state for a snapshot")]
    State(#[from] StateError),
    /// The database cannot be read or written.
    #[error("ledger storage failed")]
    Storage(#[from] StoreError),
}

impl SnapshotView<'_> {
    /// Returns the chunk at `index` in the manifest, or `None` if the index is out of range.
    pub fn chunk(&self, index: usize) -> Result<Option<Vec<u8>>, SnapshotFailed> {
        let Some(start) = self.starts.get(index) else {
            return Ok(None);
        };
        let mut chunker = Chunker::new();
        let mut first = None;
        walk(self.scan, start, |key, value| {
            first = chunker.push(key, value)?;
            Ok(first.is_none())
        })?;
        // The last chunk is emitted only by `finish`, because it is never full.
        Ok(first.or(chunker.finish()?.0).map(|chunk| chunk.bytes))
    }
}

/// Calls `visit` with each snapshot entry, starting at key `start`. Stops when `visit` returns `false`.
fn walk(
    scan: FrozenScan<'_>,
    start: &[u8],
    mut visit: impl FnMut(Vec<u8>, Vec<u8>) -> Result<bool, SnapshotError>,
) -> Result<(), SnapshotFailed> {
    let mut from = start.to_vec();
    loop {
        let page = scan(&from, ScanLimit::entries(STATE_PAGE))?;
        let Some((last, _)) = page.last() else {
            return Ok(());
        };
        from = [last.as_slice(), &[0]].concat();
        for (key, value) in page.into_iter().filter(|(key, _)| belongs_in_snapshot(key)) {
            if !visit(key, value)? {
                return Ok(());
            }
        }
    }
}

impl LedgerStore {
    /// Calls `show` with a snapshot of the state after the last final block. Passes `None` if that
    /// block is not stored, for example at genesis.
    ///
    /// `show` may run for any length of time without blocking commits. The snapshot omits Merkle
    /// tree nodes, which the receiver rebuilds.
    ///
    /// # Errors
    /// Fails on a storage error or if the state exceeds the snapshot size limit. `show` is not
    /// called in that case.
    pub fn with_snapshot(
        &self,
        context: ChainContext,
        show: impl FnOnce(Option<&SnapshotView<'_>>),
    ) -> Result<(), SnapshotFailed> {
        // Prevent commits only until the database snapshot has been taken.
        let reading = self.reading();
        let tip = query::tip(self)?;
        let Some(stored) = self.block(tip.height)? else {
            drop(reading);
            show(None);
            return Ok(());
        };

        // Use the validator set of the block's own epoch: after the last block of an epoch, the
        // state already contains the next set.
        let validators = query::validators_of(self, stored.block.header.epoch)?.unwrap_or_default();

        let mut reading = Some(reading);
        let mut once = Some((stored, validators, show));
        let mut outcome = Ok(());
        self.kv().frozen(Table::State, &mut |scan| {
            drop(reading.take());
            let Some((stored, validators, show)) = once.take() else {
                return;
            };
            match view_of(scan, context, stored, validators) {
                Ok(view) => show(Some(&view)),
                Err(error) => outcome = Err(error),
            }
        });
        outcome
    }

    /// Replaces the local state with a fully downloaded snapshot, if it matches its certificate.
    /// `set_changes` are the verified changes that lead to its signers.
    ///
    /// # Errors
    /// Fails if the state differs from the certified state or shows a fork, or on a storage error.
    pub fn install_snapshot(
        &self,
        assembler: Assembler,
        pairs: Vec<Pair>,
        set_changes: &[ValidatorSetChange],
    ) -> Result<FinalTip, SnapshotFailed> {
        let manifest = assembler.manifest().manifest();
        let header = manifest.header;
        let commitment = manifest.commitment;
        let certificate = manifest.certificate.clone();
        let is_last_of_epoch = header.next_validators_hash != manifest.validators.hash();

        let restored = restore(pairs, &header)?;
        let roots = Commitment {
            state_root: restored.state_root,
            blocks_root: restored.blocks_root,
            ..commitment
        };
        let tip = assembler.finish(|| {
            if roots == commitment {
                Ok(restored.state_root)
            } else {
                Err("the state root or the block MMR root does not match the certificate")
            }
        })?;
        if pauses::shows_fork(self, &restored.changes)? {
            return Err(SnapshotFailed::Forked);
        }

        // Store the validator-set changes first, because proofs for the new state need them.
        self.store_set_changes(set_changes)?;

        // Store the proof, because a recovery must prove its starting state even if no further
        // block arrives.
        self.store_snapshot_proof(&certificate, commitment)?;
        // This node never executes the snapshot's block, so it must store that block's
        // validator-set change here.
        if is_last_of_epoch && let Ok(Some(validators)) = next_validators(&restored.changes) {
            self.store_set_changes(&[ValidatorSetChange::Voted(VotedSetChange {
                header,
                certificate,
                validators,
            })])?;
        }

        // A validator that stays in its Raft group continues its log, in which the skipped blocks
        // are no-ops.
        let position = match self.final_position()? {
            Some(position) if !is_last_of_epoch => {
                let own_group = (query::epoch(self)?, query::tip(self)?.round);
                (own_group == (header.epoch, header.round)).then_some(position)
            }
            _ => None,
        };

        self.replace_state_at(&restored.changes, Some(&tip), position)?;
        Ok(tip)
    }
}

/// Builds the view, scanning the whole state once to compute the chunk hashes.
fn view_of(
    scan: FrozenScan<'_>,
    context: ChainContext,
    stored: StoredBlock,
    validators: ValidatorSet,
) -> Result<SnapshotView<'_>, SnapshotFailed> {
    let mut chunker = Chunker::new();
    let mut starts = Vec::new();
    walk(scan, &[], |key, value| {
        let start = key.clone();
        if chunker.push(key, value)?.is_some() || starts.is_empty() {
            starts.push(start);
        }
        Ok(true)
    })?;
    let (_, chunks) = chunker.finish()?;
    let manifest = Manifest {
        chain: context.chain,
        genesis: context.genesis,
        header: stored.block.header,
        certificate: stored.certificate,
        commitment: stored.commitment,
        validators,
        chunks,
    };
    Ok(SnapshotView {
        manifest,
        starts,
        scan,
    })
}
