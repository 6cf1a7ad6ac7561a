//! Storage access for the recovery by one node.

use std::sync::Arc;

use mesh30k_consensus::finality::FinalTip;
use mesh30k_consensus::group::GroupId;
use mesh30k_consensus::raft::{Durability, LogError, RaftLog};
use mesh30k_consensus::storage::{DurableCallback, StoreError, SyncTime, Table, WriteBatch};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::finality::{Certificate, Commitment};
use mesh30k_ledger::state::ChangeSet;
use mesh30k_ledger::types::Height;
use mesh30k_ledger::validator_set_change::ValidatorSetChange;

use super::set_changes::put_set_change;
use super::{FinalBlock, LedgerStore, POSITION_KEY, corrupt, put_block, put_changes, put_tip};

/// The certificate and the commitment of the last snapshot, whose block this node does not have.
const SNAPSHOT_PROOF_KEY: &[u8] = b"ledger/snapshot-proof";

impl LedgerStore {
    pub(crate) fn store_snapshot_proof(
        &self,
        certificate: &Certificate,
        commitment: Commitment,
    ) -> Result<(), StoreError> {
        self.put_misc(SNAPSHOT_PROOF_KEY, encode(&(certificate, commitment)))
    }

    /// Returns the proof of the state after block `height`, from that block or from a snapshot of
    /// it.
    pub fn certified_state(
        &self,
        height: Height,
    ) -> Result<Option<(Certificate, Commitment)>, StoreError> {
        if let Some(stored) = self.block(height)? {
            return Ok(Some((stored.certificate, stored.commitment)));
        }
        let Some(bytes) = self.kv.get(Table::Misc, SNAPSHOT_PROOF_KEY)? else {
            return Ok(None);
        };
        let (certificate, commitment): (Certificate, Commitment) = decode(&bytes, bytes.len())
            .map_err(|error| corrupt("the proof of the last snapshot", &error))?;
        Ok((certificate.height == height).then_some((certificate, commitment)))
    }

    /// Opens the log of a Raft group that is not running.
    pub(crate) fn raft_log(&self, group: GroupId) -> Result<RaftLog, LogError> {
        RaftLog::open(Arc::clone(&self.kv), group, Durability::Synced)
    }

    /// Writes the retained blocks, the recovery and its state changes in one batch, so that a crash
    /// leaves either all of them or none.
    pub(crate) fn write_recovery(
        &self,
        retained: &[FinalBlock<'_>],
        recovery: &ValidatorSetChange,
        changes: ChangeSet,
    ) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        let mut all = ChangeSet::new();
        for block in retained {
            all.extend(block.changes.clone());
            put_block(&mut batch, block.stored, block.transactions);
            put_tip(
                &mut batch,
                &FinalTip::of(&block.stored.block.header, &block.stored.certificate),
            );
        }

        all.extend(changes);
        put_changes(&mut batch, &all);
        put_set_change(&mut batch, recovery);
        // This node has signed nothing in the new round.
        batch.delete(Table::Misc, super::FENCE_KEY.to_vec());
        batch.delete(Table::Misc, POSITION_KEY.to_vec());

        let _writing = self.commit.write();
        self.undo
            .without_readers(|| self.cache.change(&all, || self.kv.write(&batch)))
    }

    /// Calls `done` once all earlier writes are on disk.
    pub fn flush(&self, done: DurableCallback) {
        self.kv.flush(done);
    }

    /// Returns how long the database's fsyncs take.
    pub fn sync_time(&self) -> SyncTime {
        self.kv.sync_time()
    }
}
