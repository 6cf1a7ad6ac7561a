//! Pruning: deletes the oldest blocks and their index entries, by age and by size.
//!
//! The state, the last block and the validator-set changes are never pruned, so the node can still
//! serve snapshots and prove the blocks that it keeps.
//!
//! The node keeps carbon totals, and the receipts and movements in its own and its clients'
//! history: see [`super::history`].
//!
//! It also keeps *anchors*: the certificate of the first block of each Raft term, and of the first
//! after a long pause. A validator that is restored from a snapshot forks the chain at such a block,
//! so a node that returns on the other branch can still see the fork.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use mesh30k_consensus::storage::{ScanLimit, StoreError, Table, Write, WriteBatch};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::finality::{Certificate, Header};
use mesh30k_ledger::movement::{Movement, Step};
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::pauses::is_pause;
use mesh30k_ledger::query;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{AccountId, Height, NodeId, TxId};

use super::carbon::{bad_state, hour_of};
use super::index::touched;
use super::{
    BLOCK_PREFIX, LedgerStore, STORED_BLOCK_BYTES_MAX, StoredBlock, block_key, corrupt, put_block,
};
use crate::share::Shares;

/// The height at which pruning continues.
const PRUNED_BELOW_KEY: &[u8] = b"ledger/pruned-below";
/// Key prefix of the accounts whose history is kept. The rest of the key is the account.
const KEPT_ACCOUNT_PREFIX: &[u8] = b"ledger/kept-account/";
/// Key prefix of the anchors. The rest of the key is the height.
const ANCHOR_PREFIX: &[u8] = b"ledger/anchor/";
/// Maximum number and size of the blocks in one batch, so that pruning does not delay a commit for
/// long.
const BATCH: ScanLimit = ScanLimit {
    entries: 64,
    bytes: 1 << 20,
};
/// Maximum number and size of the entries in one scan that measures the stored blocks.
const MEASURED_PAGE: ScanLimit = ScanLimit {
    entries: 4_096,
    bytes: 1 << 20,
};

impl LedgerStore {
    /// Sets the age at which [`Self::prune`] deletes a block, in ms of block time. `None`, the
    /// default, keeps all.
    #[must_use]
    pub fn with_retention(self, retention_ms: Option<u64>) -> Self {
        Self {
            retention_ms,
            ..self
        }
    }

    /// Makes [`Self::prune`] keep this many of the latest blocks, whatever their age and size.
    #[must_use]
    pub fn with_retained_blocks(self, retained_blocks_min: u64) -> Self {
        Self {
            retained_blocks_min,
            ..self
        }
    }

    /// Makes [`Self::prune`] also delete younger blocks, while the blocks and their indexes exceed
    /// this size.
    #[must_use]
    pub fn with_retained_bytes(self, retained_bytes_max: u64) -> Self {
        Self {
            retained_bytes_max,
            ..self
        }
    }

    /// Returns the value set by [`Self::with_retention`].
    pub const fn retention_ms(&self) -> Option<u64> {
        self.retention_ms
    }

    /// Makes pruning keep the history of these accounts. The choice is persistent.
    pub fn keep_history_of(&self, accounts: &BTreeSet<AccountId>) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        for account in accounts {
            if !self.keeps_history_of(account)? {
                batch.put(Table::Misc, kept_account_key(account), Vec::new());
            }
        }
        if batch.is_empty() {
            Ok(())
        } else {
            self.kv.write(&batch)
        }
    }

    pub(super) fn put_misc(&self, key: &[u8], value: Vec<u8>) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        batch.put(Table::Misc, key.to_vec(), value);
        self.kv.write(&batch)
    }

    /// Returns the height below which blocks may have been pruned. It is 0 if pruning has not
    /// started.
    pub fn pruned_below(&self) -> Result<Height, StoreError> {
        let Some(bytes) = self.kv.get(Table::Misc, PRUNED_BELOW_KEY)? else {
            return Ok(Height(0));
        };
        decode(&bytes, 64).map_err(|error| corrupt("the pruning height", &error))
    }

    /// Atomically prunes one batch of blocks that are older than the retention, measured from the
    /// last final block, or that exceed the size limit. The receipts for the work of node `own` are
    /// kept. Returns `false` if there was nothing left to do.
    pub fn prune(&self, own: Option<NodeId>) -> Result<bool, StoreError> {
        let Some((retention_ms, tip)) = self.retention_ms.zip(self.final_tip()?) else {
            return Ok(false);
        };

        let mut surplus_bytes = self
            .stored_block_bytes()?
            .saturating_sub(self.retained_bytes_max);
        let mut entries = WriteBatch::new();
        let from = block_key(self.pruned_below()?);
        let mut expired: Vec<StoredBlock> = Vec::new();
        for (_, bytes) in self
            .kv
            .scan_prefix(Table::Blocks, &[BLOCK_PREFIX], &from, BATCH)?
        {
            let stored: StoredBlock = decode(&bytes, STORED_BLOCK_BYTES_MAX)
                .map_err(|error| corrupt("a block", &error))?;
            let depth = tip.height.0.saturating_sub(stored.block.header.height.0);
            // Use the absolute difference, so that a block with a timestamp far in the future does
            // not stop all pruning.
            let is_old = tip.time.0.abs_diff(stored.block.header.time.0) > retention_ms;
            if depth < self.retained_blocks_min.max(1) || !is_old && surplus_bytes == 0 {
                break;
            }
            // A carbon rollup can end only between two hours.
            if expired
                .first()
                .is_some_and(|first| hour_of(first) != hour_of(&stored))
            {
                break;
            }

            let listed = entries.writes().len();
            list_entries(&mut entries, &stored);
            surplus_bytes = surplus_bytes
                .saturating_sub(block_bytes(&entries.writes()[listed..]).cast_unsigned());
            expired.push(stored);
        }
        let Some(next) = expired.last().map(|last| last.block.header.height.next()) else {
            return Ok(false);
        };

        let mut own_transactions = Vec::new();
        for stored in &expired {
            own_transactions.push(self.own_transactions(stored, own)?);
        }

        let mut batch = WriteBatch::new();
        for (key, _) in block_entries(entries.writes()) {
            batch.delete(Table::Blocks, key.to_vec());
        }
        // This must come after the deletions, because it writes some of the deleted index entries
        // again.
        self.keep_history(&mut batch, &expired, &own_transactions)?;

        let first_kept = self.block(next)?;
        let children = expired.iter().skip(1).chain(&first_kept);
        for (parent, child) in expired.iter().zip(children) {
            if is_anchor(&parent.block.header, &child.block.header) {
                batch.put(
                    Table::Misc,
                    anchor_key(child.block.header.height),
                    encode(&child.certificate),
                );
            }
        }
        batch.put(Table::Misc, PRUNED_BELOW_KEY.to_vec(), encode(&next));

        // Take the commit lock, so that a carbon report sees either a block or its rollup.
        let _writing = self.commit.write();
        self.kv.write(&batch)?;
        self.growth_bytes
            .fetch_sub(block_bytes(entries.writes()), Ordering::Relaxed);
        Ok(true)
    }

    /// Keeps the carbon totals of `blocks`, as if they had been stored and then pruned. They must
    /// follow the pruned blocks, in order.
    pub fn keep_carbon_of(&self, blocks: &[StoredBlock]) -> Result<(), StoreError> {
        for of_hour in blocks.chunk_by(|one, next| hour_of(one) == hour_of(next)) {
            let mut batch = WriteBatch::new();
            self.keep_history(&mut batch, of_hour, &[])?;
            if let Some(last) = of_hour.last() {
                let next = last.block.header.height.next();
                batch.put(Table::Misc, PRUNED_BELOW_KEY.to_vec(), encode(&next));
            }
            self.kv.write(&batch)?;
        }
        Ok(())
    }

    /// Returns the last anchor up to `height`, if that block has been pruned.
    pub fn anchor(&self, height: Height) -> Result<Option<Certificate>, StoreError> {
        if height >= self.pruned_below()? {
            return Ok(None);
        }
        let end = anchor_key(height.next());
        let Some((_, bytes)) = self
            .kv
            .last(Table::Misc, ANCHOR_PREFIX, Some(end.as_slice()))?
        else {
            return Ok(None);
        };
        decode(&bytes, bytes.len())
            .map(Some)
            .map_err(|error| corrupt("an anchor", &error))
    }

    /// Returns by how many bytes the stored blocks and their indexes have grown since the store was
    /// opened, before compression.
    pub fn growth_bytes(&self) -> i64 {
        self.growth_bytes.load(Ordering::Relaxed)
    }

    /// Adds the blocks in `batch` to [`Self::growth_bytes`].
    pub(super) fn count_growth(&self, batch: &WriteBatch) {
        self.growth_bytes
            .fetch_add(block_bytes(batch.writes()), Ordering::Relaxed);
    }

    /// Returns the size of the stored blocks and their indexes before compression, without the kept
    /// history and the archive. The first call reads them all, and may miss the blocks that are
    /// committed meanwhile.
    fn stored_block_bytes(&self) -> Result<u64, StoreError> {
        let opening_bytes = match self.opening_bytes.get() {
            Some(bytes) => *bytes,
            None => {
                let measured_bytes = self.measure_blocks()?;
                *self
                    .opening_bytes
                    .get_or_init(|| measured_bytes - self.growth_bytes())
            }
        };
        let table_bytes = u64::try_from(opening_bytes + self.growth_bytes()).unwrap_or(0);
        Ok(table_bytes.saturating_sub(self.kept_bytes()? + self.archived_bytes()?))
    }

    fn measure_blocks(&self) -> Result<i64, StoreError> {
        let mut bytes = 0;
        let mut from = Vec::new();
        loop {
            let page = self.kv.scan(Table::Blocks, &from, None, MEASURED_PAGE)?;
            let Some((last, _)) = page.last() else {
                return Ok(i64::try_from(bytes).unwrap_or(i64::MAX));
            };
            from = [last.as_slice(), &[0]].concat();
            bytes += page
                .iter()
                .map(|(key, value)| key.len() + value.len())
                .sum::<usize>();
        }
    }

    /// Returns the shares against which the kept history counts.
    pub(super) fn shares(&self) -> Result<Shares, StoreError> {
        if query::network_kind(self)
            .map_err(bad_state)?
            .is_membership_closed()
        {
            return Shares::read(self).map_err(bad_state);
        }
        let all = ScanLimit {
            entries: usize::MAX,
            bytes: usize::MAX,
        };
        let kept_accounts =
            self.kv
                .scan_prefix(Table::Misc, KEPT_ACCOUNT_PREFIX, KEPT_ACCOUNT_PREFIX, all)?;
        let clients = kept_accounts
            .iter()
            .filter_map(|(key, _)| key.last_chunk().copied().map(AccountId))
            .collect();
        Ok(Shares::Public { clients })
    }

    pub(super) fn keeps_history_of(&self, account: &AccountId) -> Result<bool, StoreError> {
        Ok(self
            .kv
            .get(Table::Misc, &kept_account_key(account))?
            .is_some())
    }

    /// Returns the indexes of a block's transactions that belong to the history of this node or its
    /// clients.
    fn own_transactions(
        &self,
        stored: &StoredBlock,
        own: Option<NodeId>,
    ) -> Result<Vec<usize>, StoreError> {
        let mut indexes = Vec::new();
        for (index, signed) in stored.block.transactions.iter().enumerate() {
            let movements = stored.movements_at(Step::of_transaction(index));
            if self.is_own_history(signed, movements, own)? {
                indexes.push(index);
            }
        }
        Ok(indexes)
    }

    fn is_own_history(
        &self,
        signed: &SignedTransaction,
        movements: &[Movement],
        own: Option<NodeId>,
    ) -> Result<bool, StoreError> {
        match &signed.tx.op {
            // A busy member records free work every second, and the carbon totals already include
            // it.
            Operation::RecordFreeWork(_) => return Ok(false),
            Operation::EscrowRelease(release) if Some(release.receipt.report.host) == own => {
                return Ok(true);
            }
            _ => {}
        }
        for account in touched(Some(signed), movements) {
            if self.keeps_history_of(&account)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Adds a block's database entries to `list`. Reuses `put_block`, so that pruning cannot miss an
/// index.
fn list_entries(list: &mut WriteBatch, stored: &StoredBlock) {
    let ids: Vec<TxId> = stored
        .block
        .transactions
        .iter()
        .map(SignedTransaction::id)
        .collect();
    put_block(list, stored, &ids);
}

fn is_anchor(parent: &Header, block: &Header) -> bool {
    (parent.epoch, parent.round, parent.term) != (block.epoch, block.round, block.term)
        || is_pause(parent.time, block.time)
}

fn anchor_key(height: Height) -> Vec<u8> {
    [ANCHOR_PREFIX, height.0.to_be_bytes().as_slice()].concat()
}

fn kept_account_key(account: &AccountId) -> Vec<u8> {
    [KEPT_ACCOUNT_PREFIX, account.0.as_slice()].concat()
}

/// Returns the keys and values that `writes` put into the table of blocks.
fn block_entries(writes: &[Write]) -> impl Iterator<Item = (&[u8], &[u8])> {
    writes.iter().filter_map(|write| match write {
        Write::Put {
            table: Table::Blocks,
            key,
            value,
        } => Some((key.as_slice(), value.as_slice())),
        _ => None,
    })
}

fn block_bytes(writes: &[Write]) -> i64 {
    let bytes: usize = block_entries(writes)
        .map(|(key, value)| key.len() + value.len())
        .sum();
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
