//! Carbon totals by block range, which remain available after the blocks are pruned.
//!
//! Pruning adds each block to a rollup, in the write that deletes it. A report reads the rollups
//! first, and then the later blocks.
//!
//! A rollup ends only at an hour boundary. Otherwise one member could force many splits within an
//! hour, each of which would duplicate the rows of other members.

use std::collections::{BTreeMap, BTreeSet};

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_consensus::storage::{ScanLimit, StoreError, Table, WriteBatch};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::query::{self, CarbonReport, UseKey, UseRow};
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AgentId, Height, TimeMs};

use super::{
    BLOCK_PREFIX, LedgerStore, STORED_BLOCK_BYTES_MAX, StoredBlock, block_key, corrupt, prefixed,
};
use crate::share::{Share, Shares};

/// The rest of a rollup's key is the height after its last block.
const ROLLUP_PREFIX: u8 = b'c';
/// Once a rollup has this many rows, the next hour starts a new one. Each extension rewrites the
/// whole rollup.
const ROLLUP_ROWS: usize = 256;
/// Once a share has this many rows in an hour, further rows are merged across agents.
const HOUR_ROWS_WITH_AGENT: usize = 1_024;
/// Maximum number of one share's rows in an hour. A block with further rows counts as missing.
const HOUR_ROWS_MAX: usize = 2_048;
const HOUR_MS: u64 = 3_600_000;
const PAGE_ROLLUPS: ScanLimit = ScanLimit {
    entries: 16,
    bytes: usize::MAX,
};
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
        Self {
            from,
            next: from,
            counted_blocks: 0,
            sums,
        }
    }

    /// Returns the number of blocks in the range that the totals leave out, wholly or in part.
    pub const fn missing_blocks(&self) -> u64 {
        self.next
            .0
            .saturating_sub(self.from.0)
            .saturating_sub(self.counted_blocks)
    }

    fn add_block(&mut self, store: &LedgerStore, stored: &StoredBlock) -> Result<(), StoreError> {
        self.sums
            .add_block(store, &stored.block, &stored.outcomes)
            .map_err(bad_state)?;
        self.counted_blocks += 1;
        self.next = stored.block.header.height.next();
        Ok(())
    }

    /// Adds a rollup's totals. If the rollup starts before `self.next`, its remaining blocks count
    /// as missing instead, because a rollup cannot be split.
    fn add_rollup(&mut self, rollup: &Self) {
        if rollup.from >= self.next {
            for row in rollup.sums.rows() {
                self.sums.add_row(&row);
            }
            self.sums.add_awards(rollup.sums.awards());
            self.counted_blocks += rollup.counted_blocks;
        }
        self.next = rollup.next;
    }
}

impl LedgerStore {
    /// Adds one page of totals to `sums`, starting at block `from`. The caller holds
    /// [`Self::reading`].
    pub fn carbon_page(&self, from: Height, sums: CarbonReport) -> Result<CarbonRange, StoreError> {
        let mut page = CarbonRange::new(from, sums);
        let mut rollups = self.kv.scan_prefix(
            Table::Blocks,
            &[ROLLUP_PREFIX],
            &rollup_key(from.next()),
            PAGE_ROLLUPS,
        )?;

        // A page must not end with the newest rollup, which may grow before the next request.
        let has_more = rollups.len() == PAGE_ROLLUPS.entries;
        rollups.truncate(PAGE_ROLLUPS.entries - 1);
        for (_, bytes) in &rollups {
            page.add_rollup(&decode_rollup(bytes)?);
        }
        if has_more {
            return Ok(page);
        }

        let blocks = self.kv.scan_prefix(
            Table::Blocks,
            &[BLOCK_PREFIX],
            &block_key(page.next),
            PAGE_BLOCKS,
        )?;
        if blocks.is_empty() {
            page.next = page
                .next
                .max(query::tip(self).map_err(bad_state)?.height.next());
        }

        let rows_max = page.sums.len() + PAGE_ROWS;
        for (_, bytes) in &blocks {
            let stored: StoredBlock = decode(bytes, STORED_BLOCK_BYTES_MAX)
                .map_err(|error| corrupt("a block", &error))?;
            page.add_block(self, &stored)?;
            if page.sums.len() >= rows_max {
                break;
            }
        }
        Ok(page)
    }

    /// Adds writes to `batch` that roll up the totals of `blocks`. These must be the next blocks to
    /// prune, all from the same hour. Returns the size of each share's new rows in bytes.
    pub(super) fn roll_up_carbon(
        &self,
        batch: &mut WriteBatch,
        blocks: &[StoredBlock],
        shares: &Shares,
    ) -> Result<BTreeMap<Share, u64>, StoreError> {
        let _reading = self.reading();
        let mut added_bytes: BTreeMap<Share, u64> = BTreeMap::new();
        let Some(first) = blocks.first() else {
            return Ok(added_bytes);
        };

        let hour = hour_of(first);
        let newest_key = rollup_key(self.pruned_below()?);
        let newest = self
            .kv
            .get(Table::Blocks, &newest_key)?
            .map(|bytes| decode_rollup(&bytes))
            .transpose()?;
        let mut rollup = match newest {
            Some(newest)
                if newest.sums.len() < ROLLUP_ROWS
                    || newest.sums.rows().any(|row| row.key.hour == hour) =>
            {
                batch.delete(Table::Blocks, newest_key);
                newest
            }
            _ => CarbonRange::new(first.block.header.height, CarbonReport::default()),
        };

        let mut hour_keys: BTreeMap<Share, BTreeSet<UseKey>> = BTreeMap::new();
        for row in rollup.sums.rows().filter(|row| row.key.hour == hour) {
            hour_keys
                .entry(shares.of(row.key.requester))
                .or_default()
                .insert(row.key);
        }

        for stored in blocks {
            let mut sums = CarbonReport::default();
            sums.add_block(self, &stored.block, &stored.outcomes)
                .map_err(bad_state)?;
            let mut is_complete = true;
            for row in sums.rows() {
                let share = shares.of(row.key.requester);
                let keys = hour_keys.entry(share).or_default();
                let Some(key) = fitting_key(keys, row.key) else {
                    is_complete = false;
                    continue;
                };
                let row = UseRow { key, ..row };
                if keys.insert(key) {
                    *added_bytes.entry(share).or_default() += row_bytes(&row);
                }
                rollup.sums.add_row(&row);
            }
            rollup.sums.add_awards(sums.awards());
            rollup.counted_blocks += u64::from(is_complete);
            rollup.next = stored.block.header.height.next();
        }

        batch.put(Table::Blocks, rollup_key(rollup.next), encode(&rollup));
        Ok(added_bytes)
    }

    /// Adds the write to `batch` that deletes rows from the rollup that covers `height`. Returns
    /// their bytes.
    pub(super) fn delete_carbon_rows(
        &self,
        batch: &mut WriteBatch,
        height: Height,
        is_deleted: impl Fn(&UseKey) -> bool,
    ) -> Result<u64, StoreError> {
        let from = rollup_key(height.next());
        let found = self
            .kv
            .scan_prefix(
                Table::Blocks,
                &[ROLLUP_PREFIX],
                &from,
                ScanLimit::entries(1),
            )?
            .pop();
        let Some((key, bytes)) = found else {
            return Ok(0);
        };

        let rollup = decode_rollup(&bytes)?;
        let deleted = rollup.sums.rows().filter(|row| is_deleted(&row.key));
        let freed_bytes: u64 = deleted.map(|row| row_bytes(&row)).sum();
        if freed_bytes == 0 {
            return Ok(0);
        }

        let sums = rollup.sums.only(|row_key| !is_deleted(row_key));
        if sums == CarbonReport::default() {
            batch.delete(Table::Blocks, key);
        } else {
            // Count all blocks as incomplete, because the rollup does not record which of them had
            // the deleted rows.
            batch.put(
                Table::Blocks,
                key,
                encode(&CarbonRange {
                    counted_blocks: 0,
                    sums,
                    ..rollup
                }),
            );
        }
        Ok(freed_bytes)
    }
}

/// Returns the key under which to store a row: `key`, or `key` without its agent if the share has
/// many rows. `keys` holds the share's keys in that hour. Returns `None` if there is no room.
fn fitting_key(keys: &BTreeSet<UseKey>, key: UseKey) -> Option<UseKey> {
    if keys.len() < HOUR_ROWS_WITH_AGENT || keys.contains(&key) {
        return Some(key);
    }
    let without_agent = UseKey {
        agent: AgentId(0),
        ..key
    };
    (keys.len() < HOUR_ROWS_MAX || keys.contains(&without_agent)).then_some(without_agent)
}

fn row_bytes(row: &UseRow) -> u64 {
    encode(&(row.key, row.figures)).len() as u64
}

/// Returns the start of a block's hour, as in [`UseKey::hour`].
pub(super) const fn hour_of(stored: &StoredBlock) -> TimeMs {
    let time_ms = stored.block.header.time.0;
    TimeMs(time_ms - time_ms % HOUR_MS)
}

fn rollup_key(next: Height) -> Vec<u8> {
    prefixed(ROLLUP_PREFIX, &next.0.to_be_bytes())
}

fn decode_rollup(bytes: &[u8]) -> Result<CarbonRange, StoreError> {
    decode(bytes, bytes.len())
        .map_err(|error| corrupt("the carbon totals of pruned blocks", &error))
}

pub(super) fn bad_state(error: StateError) -> StoreError {
    StoreError::Corrupt {
        reason: error.to_string(),
    }
}
