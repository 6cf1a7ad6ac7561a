//! Copies the ledger's rows to another database, as a sequence of pages. Raft state is never
//! copied.

use mesh30k_consensus::storage::{FrozenScan, KeyValue, ScanLimit, StoreError, Table, WriteBatch};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::types::Height;

use super::{LedgerStore, POSITION_KEY, SKIPPED_KEY, STATE_PAGE, block_key, corrupt};

impl LedgerStore {
    /// Emits the encoded height of the last final block, and then pages with that block and the
    /// state after it. Blocks may be committed meanwhile.
    pub fn copy_state<E: From<StoreError>>(
        &self,
        emit: &mut dyn FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut commit_lock = Some(self.reading());
        let height = self.final_tip()?.map_or(Height(0), |tip| tip.height);
        let block = self
            .kv
            .get(Table::Blocks, &block_key(height))?
            .map(|block| (block_key(height), block));
        let mut misc = self.kv.scan(
            Table::Misc,
            &[],
            None,
            ScanLimit {
                entries: usize::MAX,
                bytes: usize::MAX,
            },
        )?;
        misc.retain(|(key, _)| key.as_slice() != POSITION_KEY);

        // The commit lock is needed only until the database has frozen its view.
        let mut copied = Err(E::from(StoreError::Closed));
        self.kv.frozen(Table::State, &mut |scan| {
            drop(commit_lock.take());
            copied =
                emit(&encode(&height)).and_then(|()| copy_table(Table::State, scan, &mut *emit));
        });
        copied?;

        for rows in misc.chunks(STATE_PAGE) {
            emit(&page(Table::Misc, rows))?;
        }
        emit(&page(Table::Blocks, block.as_slice()))?;
        emit(&skipped_page(height))
    }

    /// Emits pages with all stored blocks and their indexes. No block may be committed after
    /// [`Self::copy_state`].
    pub fn copy_history<E: From<StoreError>>(
        &self,
        emit: &mut dyn FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        // Overwrite the skipped height from `copy_state`, which assumed that no earlier blocks
        // would be copied.
        emit(&skipped_page(self.skipped_until()?))?;
        copy_table(
            Table::Blocks,
            &|from, limit| self.kv.scan(Table::Blocks, from, None, limit),
            emit,
        )
    }

    /// Writes a copied page. It bypasses the cache, so the state must not have been read from this
    /// store yet.
    ///
    /// # Errors
    /// Fails on a storage error or an invalid page.
    pub fn put_page(&self, page: &[u8]) -> Result<(), StoreError> {
        let (name, rows): (String, Vec<KeyValue>) =
            decode(page, page.len()).map_err(|error| corrupt("a copied page", &error))?;
        let table = Table::ALL.into_iter().find(|table| table.name() == name);
        let table = table.ok_or_else(|| StoreError::Corrupt {
            reason: format!("a copy has the table {name:?}"),
        })?;
        let mut batch = WriteBatch::new();
        for (key, value) in rows {
            batch.put(table, key, value);
        }
        self.kv.write(&batch)
    }
}

fn copy_table<E: From<StoreError>>(
    table: Table,
    scan: FrozenScan<'_>,
    emit: &mut dyn FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let mut from = Vec::new();
    loop {
        let rows = scan(&from, ScanLimit::entries(STATE_PAGE))?;
        let Some((last, _)) = rows.last() else {
            return Ok(());
        };
        from = [last.as_slice(), &[0]].concat();
        emit(&page(table, &rows))?;
    }
}

/// Returns a page that marks the blocks up to `height` as possibly missing.
fn skipped_page(height: Height) -> Vec<u8> {
    page(Table::Blocks, &[(SKIPPED_KEY.to_vec(), encode(&height))])
}

fn page(table: Table, rows: &[KeyValue]) -> Vec<u8> {
    encode(&(table.name(), rows))
}
