//! Carbon totals by block range. In a private mesh, they outlive the blocks.
//!
//! Pruning adds each block to a rollup, in the write that deletes it. A report reads the rollups first, and then the
//! later blocks. A public network has too many rows for this, and its validators keep all blocks.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_consensus::storage::{ScanLimit, StoreError, Table, WriteBatch};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::query::{self, CarbonReport};
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::Height;

use super::{BLOCK_PREFIX, LedgerStore, STORED_BLOCK_BYTES_MAX, StoredBlock, block_key, corrupt, prefixed};

/// The rest of a rollup's key is the height after its last block.
pub(super) const ROLLUP_PREFIX: u8 = b'c';
/// A rollup with this many rows is not extended, because each extension rewrites it.
const ROLLUP_ROWS: usize = 256;
const PAGE_ROLLUPS: ScanLimit = ScanLimit { entries: 16, bytes: usize::MAX };
const PAGE_BLOCKS: ScanLimit = ScanLimit::entries(500);
/// Soft limit on the rows that blocks add to a page. A page always ends at a block boundary.
const PAGE_ROWS: usize = 4_000;

/// The carbon totals of consecutive heights.
#[derive(Debug, BorshSerialize, BorshDeserialize)]
pub struct CarbonRange {
    from: Height,
    /// The first height after the range.
    pub next: Height,
    counted_blocks: u64,
    pub sums: CarbonReport,
}

impl CarbonRange {
    const fn new(from: Height, sums: CarbonReport) -> Self {
        Self { from, next: from, counted_blocks: 0, sums }
    }

    /// Returns the number of blocks in the range that the totals leave out.
    #[must_use]
    pub const fn missing_blocks(&self) -> u64 {
        self.next.0.saturating_sub(self.from.0).saturating_sub(self.counted_blocks)
    }

    fn add_block(&mut self, store: &LedgerStore, stored: &StoredBlock) -> Result<(), StoreError> {
        self.sums.add_block(store, &stored.block, &stored.outcomes).map_err(bad_state)?;
        self.counted_blocks += 1;
        self.next = stored.block.header.height.next();
        Ok(())
    }

    /// A rollup cannot be split, so the rest of one that starts too early counts as missing.
    fn add_rollup(&mut self, rollup: &Self) {
        if rollup.from >= self.next {
            rollup.sums.rows().for_each(|row| self.sums.add_row(&row));
            self.sums.add_awards(rollup.sums.awards());
            self.counted_blocks += rollup.counted_blocks;
        }
        self.next = rollup.next;
    }
}

impl LedgerStore {
    /// Adds one page of totals to `sums`, starting at block `from`. The caller holds [`Self::reading`].
    ///
    /// # Errors
    /// Fails on a storage error or corrupt data.
    pub fn carbon_page(&self, from: Height, sums: CarbonReport) -> Result<CarbonRange, StoreError> {
        let mut page = CarbonRange::new(from, sums);
        let mut rollups =
            self.kv.scan_prefix(Table::Blocks, &[ROLLUP_PREFIX], &rollup_key(from.next()), PAGE_ROLLUPS)?;
        // A page must not end with the newest rollup, which may grow before the next request.
        let has_more = rollups.len() == PAGE_ROLLUPS.entries;
        rollups.truncate(PAGE_ROLLUPS.entries - 1);
        for (_, bytes) in &rollups {
            page.add_rollup(&decode_rollup(bytes)?);
        }
        if has_more {
            return Ok(page);
        }
        let blocks = self.kv.scan_prefix(Table::Blocks, &[BLOCK_PREFIX], &block_key(page.next), PAGE_BLOCKS)?;
        if blocks.is_empty() {
            page.next = page.next.max(query::tip(self).map_err(bad_state)?.height.next());
        }
        let rows_max = page.sums.len() + PAGE_ROWS;
        for (_, bytes) in &blocks {
            let stored: StoredBlock =
                decode(bytes, STORED_BLOCK_BYTES_MAX).map_err(|error| corrupt("a block", &error))?;
            page.add_block(self, &stored)?;
            if page.sums.len() >= rows_max {
                break;
            }
        }
        Ok(page)
    }

    /// Adds the writes to `batch` that keep a private mesh's totals of `blocks`, which are the next ones to prune.
    /// Returns by how many bytes the rollups grow, or `None` if there are no blocks or the network is public.
    pub(super) fn roll_up_carbon(
        &self,
        batch: &mut WriteBatch,
        blocks: &[StoredBlock],
    ) -> Result<Option<usize>, StoreError> {
        let _reading = self.reading();
        let is_private = query::network_kind(self).map_err(bad_state)?.is_private();
        let Some(first) = blocks.first().filter(|_| is_private) else { return Ok(None) };
        let newest_key = rollup_key(self.pruned_below()?);
        let newest = self.kv.get(Table::Blocks, &newest_key)?.map(|bytes| decode_rollup(&bytes)).transpose()?;
        let mut replaced_bytes = 0;
        let mut rollup = match newest {
            Some(newest) if newest.sums.len() < ROLLUP_ROWS => {
                batch.delete(Table::Blocks, newest_key);
                replaced_bytes = encode(&newest).len();
                newest
            }
            _ => CarbonRange::new(first.block.header.height, CarbonReport::default()),
        };
        blocks.iter().try_for_each(|stored| rollup.add_block(self, stored))?;
        let bytes = encode(&rollup);
        let growth = bytes.len().saturating_sub(replaced_bytes);
        batch.put(Table::Blocks, rollup_key(rollup.next), bytes);
        Ok(Some(growth))
    }
}

fn rollup_key(next: Height) -> Vec<u8> {
    prefixed(ROLLUP_PREFIX, &next.0.to_be_bytes())
}

pub(super) fn decode_rollup(bytes: &[u8]) -> Result<CarbonRange, StoreError> {
    decode(bytes, bytes.len()).map_err(|error| corrupt("the carbon totals of pruned blocks", &error))
}

fn bad_state(error: StateError) -> StoreError {
    StoreError::Corrupt { reason: error.to_string() }
}
