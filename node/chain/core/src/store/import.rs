//! Crash-safe storage of an archive import.
//!
//! Blocks are written incrementally and take effect atomically with the write of the state. Until then, a marker key
//! indicates that the partial import must be rolled back after a crash.

use mesh30k_consensus::finality::FinalTip;
use mesh30k_consensus::storage::{ScanLimit, StoreError, Table, WriteBatch};
use mesh30k_ledger::state::ChangeSet;
use mesh30k_ledger::types::{Height, TxId};
use mesh30k_ledger::validator_set_change::ValidatorSetChange;

use super::set_changes::put_set_change;
use super::{BLOCK_PREFIX, LedgerStore, STATE_PAGE, StoredBlock, put_block, put_changes, put_tip};

/// Marker that is present while an import is in progress.
const IMPORT_KEY: &[u8] = b"ledger/import";
/// Number of blocks per scan.
const BLOCK_PAGE: usize = 1_024;

impl LedgerStore {
    /// Returns the start of the contiguous range of stored blocks that ends at `last`, or `None` if `last` is not
    /// stored.
    ///
    /// # Errors
    /// Fails on a storage error.
    pub(crate) fn kept_from(&self, last: Height) -> Result<Option<Height>, StoreError> {
        let mut from = vec![BLOCK_PREFIX];
        let mut first = None;
        let mut expected = None;
        loop {
            let page = self.kv.scan_prefix(Table::Blocks, &[BLOCK_PREFIX], &from, ScanLimit::entries(BLOCK_PAGE))?;
            let Some((end, _)) = page.last() else { break };
            from = [end.as_slice(), &[0]].concat();
            for (key, _) in &page {
                let height = key.get(1..).and_then(|bytes| bytes.try_into().ok()).map(u64::from_be_bytes).map(Height);
                if height != expected {
                    first = height;
                }
                expected = height.map(Height::next);
            }
        }
        Ok(if expected == Some(last.next()) { first } else { None })
    }

    /// Marks the start of an import. The ledger must contain only the genesis.
    ///
    /// # Errors
    /// Fails on a storage error.
    pub(crate) fn begin_import(&self) -> Result<(), StoreError> {
        self.roll_back_import()?;
        let mut batch = WriteBatch::new();
        batch.put(Table::Misc, IMPORT_KEY.to_vec(), Vec::new());
        self.kv.write(&batch)
    }

    /// Writes a verified block and its index entries.
    ///
    /// # Errors
    /// Fails on a storage error.
    pub(crate) fn put_imported(&self, stored: &StoredBlock, transactions: &[TxId]) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        put_block(&mut batch, stored, transactions);
        self.kv.write(&batch)
    }

    /// Commits the import: deletes the genesis state and writes the imported state.
    ///
    /// # Errors
    /// Fails on a storage error.
    pub(crate) fn finish_import(
        &self,
        changes: &ChangeSet,
        tip: &FinalTip,
        validator_set_changes: &[ValidatorSetChange],
    ) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        self.delete_state(&mut batch)?;
        put_changes(&mut batch, changes);
        put_tip(&mut batch, tip);
        for handover in validator_set_changes {
            put_set_change(&mut batch, handover);
        }
        batch.delete(Table::Misc, IMPORT_KEY.to_vec());
        let _writing = self.commit.write();
        self.cache.replace(changes, || self.kv.write(&batch))
    }

    /// Rolls back an unfinished import, and returns whether there was one.
    ///
    /// It deletes all blocks, since a ledger at genesis has none.
    ///
    /// # Errors
    /// Fails on a storage error. The next call resumes the rollback.
    pub fn roll_back_import(&self) -> Result<bool, StoreError> {
        if self.kv.get(Table::Misc, IMPORT_KEY)?.is_none() {
            return Ok(false);
        }
        loop {
            let page = self.kv.scan(Table::Blocks, &[], None, ScanLimit::entries(STATE_PAGE))?;
            if page.is_empty() {
                break;
            }
            let mut batch = WriteBatch::new();
            for (key, _) in page {
                batch.delete(Table::Blocks, key);
            }
            self.kv.write(&batch)?;
        }
        let mut batch = WriteBatch::new();
        batch.delete(Table::Misc, IMPORT_KEY.to_vec());
        self.kv.write(&batch)?;
        Ok(true)
    }
}
