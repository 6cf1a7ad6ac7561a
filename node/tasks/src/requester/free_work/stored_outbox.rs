//! The outbox of free work together with its journal.

use std::collections::VecDeque;

use mesh30k_home::store::{Log, Store, StoreError, Table};
use mesh30k_ledger::operation::RecordFreeWork;
use mesh30k_tasks_core::free_work::{Change, Outbox};

/// The journal is compacted at this size, which is about 20,000 parts and more than twice a full
/// outbox.
const COMPACT_BYTES: u64 = 4 << 20;

/// An [`Outbox`] that survives a restart.
pub(super) struct StoredOutbox {
    store: Store,
    /// The id of the journal. It is empty, and grows by one byte after each unreadable journal.
    id: Vec<u8>,
    outbox: Outbox,
    /// `None` while the store lacks a change. [`Self::flush`] then writes the journal again.
    journal: Option<Log>,
}

impl StoredOutbox {
    /// Loads the outbox. It holds only statistics, so the node also starts if the journal is
    /// unreadable. That journal stays in the store, and a new one begins.
    pub(crate) fn open(store: &Store) -> Self {
        // If the store cannot list the journals, reading one fails too, and is logged.
        let ids = Log::ids(store, Table::FreeWork).unwrap_or_default();
        let mut stored = Self {
            store: store.clone(),
            id: ids.into_iter().max().unwrap_or_default(),
            outbox: Outbox::default(),
            journal: None,
        };
        let mut reader = stored.empty_journal().read();
        match reader.remaining_records() {
            Ok(changes) => {
                for change in changes {
                    _ = stored.outbox.apply(change);
                }
                stored.journal = Some(reader.end().clone());
            }
            Err(error) => {
                tracing::error!(%error, "free work that was not recorded yet is lost");
                stored.id.push(0);
            }
        }
        if let Err(error) = stored.flush() {
            tracing::warn!(%error, "cannot write the journal of free work");
        }
        stored
    }

    pub(super) const fn batches(&self) -> &VecDeque<RecordFreeWork> {
        self.outbox.batches()
    }

    /// Applies a change as [`Outbox::apply`] does, even if the journal cannot be written now.
    pub(crate) fn apply(&mut self, change: Change) -> bool {
        if let Some(journal) = &mut self.journal
            && let Err(error) = journal.append(&[change])
        {
            tracing::warn!(%error, "cannot write the journal of free work");
            self.journal = None;
        }
        self.outbox.apply(change)
    }

    /// Ensures that the store has every change. Replaces a large journal by one change for each
    /// batch. Blocks.
    pub(crate) fn flush(&mut self) -> Result<(), StoreError> {
        if self
            .journal
            .as_ref()
            .is_none_or(|journal| journal.bytes() >= COMPACT_BYTES)
        {
            let changes: Vec<Change> = self.batches().iter().copied().map(Change::Added).collect();
            let mut journal = self.empty_journal();
            journal.replace(&changes)?;
            self.journal = Some(journal);
        }
        Ok(())
    }

    fn empty_journal(&self) -> Log {
        Log::new(&self.store, Table::FreeWork, &self.id)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn part() -> Change {
        let work = json!({
            "batch": 0, "host": 1, "agent": 0, "purpose": "education", "method": "tdp", "parts": 1,
            "fuel": 0, "tokens": 0, "cpu_us": 5, "wall_us": 5, "energy_mj": 0, "extra_ug": 0,
        });
        Change::Added(serde_json::from_value(work).unwrap())
    }

    /// Returns the number and the parts of each batch after a restart.
    fn reopened(store: &Store) -> Vec<(u64, u64)> {
        StoredOutbox::open(store)
            .batches()
            .iter()
            .map(|batch| (batch.batch, batch.parts))
            .collect()
    }

    #[test]
    fn batches_survive_a_restart_and_a_failed_write() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let mut stored = StoredOutbox::open(&store);
        for change in [part(), part(), Change::Sealed(7), part()] {
            assert!(stored.apply(change));
        }
        assert_eq!(reopened(&store), [(7, 2), (0, 1)]);

        // A failed write leaves this state.
        stored.journal = None;
        stored.apply(part());
        stored.flush().unwrap();
        assert_eq!(reopened(&store), [(7, 2), (0, 2)]);
        stored.apply(Change::Removed);
        assert_eq!(reopened(&store), [(0, 2)]);
    }

    #[test]
    fn damaged_journal_is_skipped_but_kept() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        Log::new(&store, Table::FreeWork, &[])
            .append(&["garbage", "more"])
            .unwrap();
        StoredOutbox::open(&store).apply(part());
        assert_eq!(reopened(&store), [(0, 1)]);

        let mut kept = Log::new(&store, Table::FreeWork, &[]).read();
        assert_eq!(
            kept.remaining_records::<String>().unwrap(),
            ["garbage", "more"]
        );
    }
}
