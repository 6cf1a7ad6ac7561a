//! Pruning: deletes old blocks and their index entries, except those in the history of this node and its clients.
//!
//! The state, the last block and the validator-set changes are never pruned, so the node can still serve snapshots and
//! prove the blocks that it keeps.
//!
//! In a private mesh, any member can add to another's history and carbon totals for free. A node there counts the bytes
//! that pruning leaves behind, and deletes the oldest above a limit.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use mesh30k_consensus::storage::{ScanLimit, StoreError, Table, Write, WriteBatch};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{AccountId, Height, NodeId, TimeMs, TxId};

use super::carbon::{ROLLUP_PREFIX, decode_rollup};
use super::{BLOCK_PREFIX, LedgerStore, STORED_BLOCK_BYTES_MAX, StoredBlock, block_key, corrupt, put_block, touched};

/// The height at which pruning continues.
const PRUNED_BELOW_KEY: &[u8] = b"ledger/pruned-below";
/// The size of the blocks and carbon rollups that pruning has kept. Only a private mesh has it.
const KEPT_BYTES_KEY: &[u8] = b"ledger/kept-bytes";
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
    /// Blocks that pay for the work of node `own` are kept. Returns `false` if there was nothing left to do.
    ///
    /// # Errors
    /// Fails on a storage error or corrupt data.
    pub fn prune(&self, own: Option<NodeId>) -> Result<bool, StoreError> {
        let Some((retention_ms, tip)) = self.retention_ms.zip(self.final_tip()?) else { return Ok(false) };
        if self.keeps_all_blocks()? {
            return Ok(false);
        }
        let from = block_key(self.pruned_below()?);
        let mut entries = WriteBatch::new();
        let mut kept = WriteBatch::new();
        let mut expired = Vec::new();
        for (_, bytes) in self.kv.scan_prefix(Table::Blocks, &[BLOCK_PREFIX], &from, BATCH)? {
            let stored: StoredBlock =
                decode(&bytes, STORED_BLOCK_BYTES_MAX).map_err(|error| corrupt("a block", &error))?;
            let depth = tip.height.0.saturating_sub(stored.block.header.height.0);
            // A block that a wrong clock has postdated must not keep all later ones.
            if depth < self.retained_blocks_min || tip.time.0.abs_diff(stored.block.header.time.0) <= retention_ms {
                break;
            }
            list_entries(if self.is_own_history(&stored, own)? { &mut kept } else { &mut entries }, &stored);
            expired.push(stored);
        }
        let Some(next) = expired.last().map(|last| last.block.header.height.next()) else { return Ok(false) };
        let mut batch = WriteBatch::new();
        if let Some(rollup_growth) = self.roll_up_carbon(&mut batch, &expired)? {
            let kept_bytes = self.kept_bytes()? + block_bytes(&kept).unsigned_abs() + rollup_growth as u64;
            batch.put(Table::Misc, KEPT_BYTES_KEY.to_vec(), encode(&kept_bytes));
        }
        for (key, _) in block_entries(&entries) {
            batch.delete(Table::Blocks, key.to_vec());
        }
        batch.put(Table::Misc, PRUNED_BELOW_KEY.to_vec(), encode(&next));
        // A carbon report must see either a block or its rollup.
        let _writing = self.commit.write().unwrap_or_else(std::sync::PoisonError::into_inner);
        self.kv.write(&batch)?;
        self.growth_bytes.fetch_sub(block_bytes(&entries), Ordering::Relaxed);
        Ok(true)
    }

    /// Deletes the oldest block or carbon rollup that pruning has kept, if all of them exceed `bytes_max`. Returns
    /// `false` if there was nothing to do, which is always so on a public network.
    ///
    /// # Errors
    /// Fails on a storage error or corrupt data.
    pub fn trim_history(&self, bytes_max: u64) -> Result<bool, StoreError> {
        let kept_bytes = self.kept_bytes()?;
        if kept_bytes <= bytes_max {
            return Ok(false);
        }
        let oldest = |prefix: u8| self.kv.scan_prefix(Table::Blocks, &[prefix], &[prefix], ScanLimit::entries(1));
        let block = oldest(BLOCK_PREFIX)?.pop().map(|(_, bytes)| decode::<StoredBlock>(&bytes, STORED_BLOCK_BYTES_MAX));
        let block = block.transpose().map_err(|error| corrupt("a block", &error))?;
        let pruned_below = self.pruned_below()?;
        let rollup = oldest(ROLLUP_PREFIX)?.pop();
        let rollup_end = rollup.as_ref().map(|(_, bytes)| decode_rollup(bytes)).transpose()?.map(|range| range.next);
        let mut batch = WriteBatch::new();
        let mut entries = WriteBatch::new();
        let mut rollup_bytes = 0;
        match (block, rollup) {
            (Some(stored), _) if stored.block.header.height < rollup_end.unwrap_or(pruned_below) => {
                list_entries(&mut entries, &stored);
            }
            (_, Some((key, bytes))) => {
                rollup_bytes = bytes.len() as u64;
                batch.delete(Table::Blocks, key);
            }
            (_, None) => return Ok(false),
        }
        for (key, _) in block_entries(&entries) {
            batch.delete(Table::Blocks, key.to_vec());
        }
        let left = kept_bytes.saturating_sub(block_bytes(&entries).unsigned_abs() + rollup_bytes);
        batch.put(Table::Misc, KEPT_BYTES_KEY.to_vec(), encode(&left));
        let _writing = self.commit.write().unwrap_or_else(std::sync::PoisonError::into_inner);
        self.kv.write(&batch)?;
        self.growth_bytes.fetch_sub(block_bytes(&entries), Ordering::Relaxed);
        Ok(true)
    }

    fn kept_bytes(&self) -> Result<u64, StoreError> {
        let Some(bytes) = self.kv.get(Table::Misc, KEPT_BYTES_KEY)? else { return Ok(0) };
        decode(&bytes, 64).map_err(|error| corrupt("the size of the kept history", &error))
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

    fn is_own_history(&self, stored: &StoredBlock, own: Option<NodeId>) -> Result<bool, StoreError> {
        let transactions = &stored.block.transactions;
        // A busy member records free work every second, so it would keep almost every block.
        let lasting = transactions.iter().filter(|signed| !matches!(signed.tx.op, Operation::RecordFreeWork(_)));
        for account in lasting.flat_map(touched) {
            if self.keeps_history_of(&account)? {
                return Ok(true);
            }
        }
        Ok(transactions.iter().any(|signed| match &signed.tx.op {
            Operation::EscrowRelease(release) => Some(release.receipt.report.host) == own,
            _ => false,
        }))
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
