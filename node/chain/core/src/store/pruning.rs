//! Pruning: deletes old blocks and their index entries, except those in the history of this node and its clients.
//!
//! The state, the last block and the validator-set changes are never pruned, so the node can still serve snapshots and
//! prove the blocks that it keeps.
//!
//! A member of a private mesh keeps receipts and carbon totals instead of blocks: see [`super::history`].

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use mesh30k_consensus::storage::{ScanLimit, StoreError, Table, Write, WriteBatch};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::query;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{AccountId, Height, NodeId, TimeMs, TxId};

use super::carbon::{bad_state, hour_of};
use super::index::touched;
use super::{BLOCK_PREFIX, LedgerStore, STORED_BLOCK_BYTES_MAX, StoredBlock, block_key, corrupt, put_block};

/// The height at which pruning continues.
const PRUNED_BELOW_KEY: &[u8] = b"ledger/pruned-below";
/// Present once this node has been a validator of a public network.
const KEEPS_ALL_KEY: &[u8] = b"ledger/keeps-all-blocks";
/// The time up to which a snapshot may have skipped blocks.
const SKIPPED_UNTIL_KEY: &[u8] = b"ledger/skipped-until";
/// Key prefix of the accounts whose history is kept. The rest of the key is the account.
const KEPT_ACCOUNT_PREFIX: &[u8] = b"ledger/kept-account/";
/// Maximum number and size of the blocks in one batch, so that pruning does not delay a commit for long.
const BATCH: ScanLimit = ScanLimit { entries: 64, bytes: 1 << 20 };

impl LedgerStore {
    /// Sets the age at which [`Self::prune`] deletes a block, in ms of block time. `None`, the default, keeps all.
    #[must_use]
    pub fn with_retention(self, retention_ms: Option<u64>) -> Self {
        Self { retention_ms, ..self }
    }

    /// Makes [`Self::prune`] keep this many of the latest blocks, whatever their age.
    #[must_use]
    pub fn with_retained_blocks(self, retained_blocks_min: u64) -> Self {
        Self { retained_blocks_min, ..self }
    }

    /// Returns the value set by [`Self::with_retention`].
    #[must_use]
    pub const fn retention_ms(&self) -> Option<u64> {
        self.retention_ms
    }

    /// Exempts the blocks in the history of these accounts from pruning. The choice is persistent.
    ///
    /// # Errors
    /// Fails on a storage error.
    pub fn keep_history_of(&self, accounts: &BTreeSet<AccountId>) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        for account in accounts {
            if !self.keeps_history_of(account)? {
                batch.put(Table::Misc, kept_account_key(account), Vec::new());
            }
        }
        if batch.is_empty() { Ok(()) } else { self.kv.write(&batch) }
    }

    /// Ends pruning permanently. A validator calls this, because later validators may lack the blocks that it has.
    ///
    /// # Errors
    /// Fails on a storage error.
    pub fn keep_all_blocks(&self) -> Result<(), StoreError> {
        if self.keeps_all_blocks()? { Ok(()) } else { self.put_misc(KEEPS_ALL_KEY, Vec::new()) }
    }

    /// Returns whether [`Self::keep_all_blocks`] has ever been called.
    ///
    /// # Errors
    /// Fails on a storage error.
    pub fn keeps_all_blocks(&self) -> Result<bool, StoreError> {
        Ok(self.kv.get(Table::Misc, KEEPS_ALL_KEY)?.is_some())
    }

    /// Records that a snapshot skips blocks, none of which is later than `until`.
    ///
    /// # Errors
    /// Fails on a storage error.
    pub fn note_skipped(&self, until: TimeMs) -> Result<(), StoreError> {
        self.put_misc(SKIPPED_UNTIL_KEY, encode(&until))
    }

    /// Returns whether a final block with a time of `since` or later may have been pruned or skipped.
    ///
    /// # Errors
    /// Fails on a storage error or corrupt data.
    pub fn may_lack_blocks_since(&self, since: TimeMs) -> Result<bool, StoreError> {
        let skipped = self.kv.get(Table::Misc, SKIPPED_UNTIL_KEY)?.map(|bytes| decode::<TimeMs>(&bytes, 64));
        let skipped = skipped.transpose().map_err(|error| corrupt("the time of the last snapshot", &error))?;
        let first = self.pruned_below()?.max(Height(1));
        let lacks_early = match self.block(first)? {
            Some(stored) => first > Height(1) && since <= stored.block.header.time,
            // An import leaves a gap without recording its time.
            None => skipped.is_none(),
        };
        Ok(lacks_early || skipped.is_some_and(|until| since <= until))
    }

    pub(super) fn put_misc(&self, key: &[u8], value: Vec<u8>) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        batch.put(Table::Misc, key.to_vec(), value);
        self.kv.write(&batch)
    }

    /// Returns the height below which blocks may have been pruned. It is 0 if pruning has not started.
    ///
    /// # Errors
    /// Fails on a storage error or corrupt data.
    pub fn pruned_below(&self) -> Result<Height, StoreError> {
        let Some(bytes) = self.kv.get(Table::Misc, PRUNED_BELOW_KEY)? else { return Ok(Height(0)) };
        decode(&bytes, 64).map_err(|error| corrupt("the pruning height", &error))
    }

    /// Atomically prunes one batch of blocks that are older than the retention, measured from the last final block.
    /// Payments for the work of node `own` are kept. Returns `false` if there was nothing left to do.
    ///
    /// # Errors
    /// Fails on a storage error or corrupt data.
    pub fn prune(&self, own: Option<NodeId>) -> Result<bool, StoreError> {
        let Some((retention_ms, tip)) = self.retention_ms.zip(self.final_tip()?) else { return Ok(false) };
        if self.keeps_all_blocks()? {
            return Ok(false);
        }
        let from = block_key(self.pruned_below()?);
        let mut expired: Vec<StoredBlock> = Vec::new();
        for (_, bytes) in self.kv.scan_prefix(Table::Blocks, &[BLOCK_PREFIX], &from, BATCH)? {
            let stored: StoredBlock =
                decode(&bytes, STORED_BLOCK_BYTES_MAX).map_err(|error| corrupt("a block", &error))?;
            let depth = tip.height.0.saturating_sub(stored.block.header.height.0);
            // A block that a wrong clock has postdated must not keep all later ones.
            if depth < self.retained_blocks_min || tip.time.0.abs_diff(stored.block.header.time.0) <= retention_ms {
                break;
            }
            // A carbon rollup can end only between two hours.
            if expired.first().is_some_and(|first| hour_of(first) != hour_of(&stored)) {
                break;
            }
            expired.push(stored);
        }
        let Some(next) = expired.last().map(|last| last.block.header.height.next()) else { return Ok(false) };
        let is_private = query::network_kind(self).map_err(bad_state)?.is_private();
        let mut entries = WriteBatch::new();
        let mut own_transactions = Vec::new();
        for stored in &expired {
            let indexes = self.own_transactions(stored, own)?;
            if is_private || indexes.is_empty() {
                list_entries(&mut entries, stored);
            }
            own_transactions.push(indexes);
        }
        let mut batch = WriteBatch::new();
        for (key, _) in block_entries(&entries) {
            batch.delete(Table::Blocks, key.to_vec());
        }
        if is_private {
            // This follows the deletions, because it writes some of the index entries again.
            self.keep_history(&mut batch, &expired, &own_transactions)?;
        }
        batch.put(Table::Misc, PRUNED_BELOW_KEY.to_vec(), encode(&next));
        // A carbon report must see either a block or its rollup.
        let _writing = self.commit.write();
        self.kv.write(&batch)?;
        self.growth_bytes.fetch_sub(block_bytes(&entries), Ordering::Relaxed);
        Ok(true)
    }

    /// Returns by how many bytes the stored blocks and their indexes have grown since the store was opened, before
    /// compression.
    #[must_use]
    pub fn growth_bytes(&self) -> i64 {
        self.growth_bytes.load(Ordering::Relaxed)
    }

    /// Adds the blocks in `batch` to [`Self::growth_bytes`].
    pub(super) fn count_growth(&self, batch: &WriteBatch) {
        self.growth_bytes.fetch_add(block_bytes(batch), Ordering::Relaxed);
    }

    fn keeps_history_of(&self, account: &AccountId) -> Result<bool, StoreError> {
        Ok(self.kv.get(Table::Misc, &kept_account_key(account))?.is_some())
    }

    /// Returns the indexes of a block's transactions that belong to the history of this node or its clients.
    fn own_transactions(&self, stored: &StoredBlock, own: Option<NodeId>) -> Result<Vec<usize>, StoreError> {
        let mut indexes = Vec::new();
        for (index, signed) in stored.block.transactions.iter().enumerate() {
            if self.is_own_history(signed, own)? {
                indexes.push(index);
            }
        }
        Ok(indexes)
    }

    fn is_own_history(&self, signed: &SignedTransaction, own: Option<NodeId>) -> Result<bool, StoreError> {
        match &signed.tx.op {
            // A busy member records free work every second, and the carbon totals already include it.
            Operation::RecordFreeWork(_) => return Ok(false),
            Operation::EscrowRelease(release) if Some(release.receipt.report.host) == own => return Ok(true),
            _ => {}
        }
        for account in touched(signed) {
            if self.keeps_history_of(&account)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Adds a block's entries to `list`. It uses the function that wrote them, so that no index can be forgotten.
fn list_entries(list: &mut WriteBatch, stored: &StoredBlock) {
    let ids: Vec<TxId> = stored.block.transactions.iter().map(SignedTransaction::id).collect();
    put_block(list, stored, &ids);
}

fn kept_account_key(account: &AccountId) -> Vec<u8> {
    [KEPT_ACCOUNT_PREFIX, account.0.as_slice()].concat()
}

/// Returns the keys and values that `batch` puts into the table of blocks.
fn block_entries(batch: &WriteBatch) -> impl Iterator<Item = (&[u8], &[u8])> {
    batch.writes().iter().filter_map(|write| match write {
        Write::Put { table: Table::Blocks, key, value } => Some((key.as_slice(), value.as_slice())),
        _ => None,
    })
}

fn block_bytes(batch: &WriteBatch) -> i64 {
    let bytes: usize = block_entries(batch).map(|(key, value)| key.len() + value.len()).sum();
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
