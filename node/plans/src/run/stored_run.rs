//! The place of a run in the node's store: a log for its journal, and a few single values.

use std::collections::BTreeSet;

use mesh30k_home::store::{Batch, Epoch, Log, Store, StoreError, Table};
use mesh30k_ledger::types::Hash;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A value that is stored beside a run's journal.
#[derive(Clone, Copy)]
pub(super) enum Item {
    /// The plan, with its arguments and the hashes of its inputs.
    Plan,
    /// The store's epoch when the run started, or when it was last paused for a new one.
    Epoch,
    Results,
    /// A run that has a summary has ended, and is not replayed.
    Summary,
}

/// The stored state of one run, which need not exist. All methods block.
#[derive(Clone)]
pub(super) struct StoredRun {
    pub(super) store: Store,
    pub(super) id: Hash,
}

impl StoredRun {
    /// Returns the ids of the runs that have anything in the store.
    pub(super) fn ids(store: &Store) -> Result<BTreeSet<Hash>, StoreError> {
        let mut keys = Log::ids(store, Table::Runs)?;
        for entry in store.scan(Table::RunItems, &[]) {
            keys.push(entry?.0);
        }
        Ok(keys
            .iter()
            .filter_map(|key| key.first_chunk().copied())
            .map(Hash)
            .collect())
    }

    /// Returns the start of the journal.
    pub(super) fn journal(&self) -> Log {
        Log::new(&self.store, Table::Runs, &self.id.0)
    }

    pub(super) fn load<T: DeserializeOwned>(&self, item: Item) -> Result<Option<T>, StoreError> {
        self.store.get_json(Table::RunItems, &self.key(item))
    }

    /// Adds a value to a batch.
    pub(super) fn stage(
        &self,
        batch: &mut Batch,
        item: Item,
        value: &impl Serialize,
    ) -> Result<(), StoreError> {
        batch.put_json(Table::RunItems, &self.key(item), value)
    }

    /// Returns whether the journal may lack its last records, because the store was repaired or
    /// restored.
    pub(super) fn is_outdated(&self) -> Result<bool, StoreError> {
        Ok(self.load::<Epoch>(Item::Epoch)? != Some(self.store.epoch()))
    }

    /// Deletes the run atomically.
    pub(super) fn delete(&self) -> Result<(), StoreError> {
        let mut batch = Batch::default();
        self.journal().stage_deletion(&mut batch)?;
        for item in [Item::Plan, Item::Epoch, Item::Results, Item::Summary] {
            batch.delete(Table::RunItems, &self.key(item));
        }
        self.store.write(batch)
    }

    fn key(&self, item: Item) -> Vec<u8> {
        let name = match item {
            Item::Plan => "plan",
            Item::Epoch => "epoch",
            Item::Results => "results",
            Item::Summary => "summary",
        };
        [self.id.0.as_slice(), name.as_bytes()].concat()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns a data directory, and a run in its empty store.
    pub(in crate::run) fn empty_run() -> (tempfile::TempDir, StoredRun) {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        (
            dir,
            StoredRun {
                store,
                id: Hash::ZERO,
            },
        )
    }

    #[test]
    fn run_is_listed_while_any_part_of_it_is_stored() {
        let (_dir, run) = empty_run();
        let other = StoredRun {
            id: Hash::of(b"other"),
            ..run.clone()
        };
        run.journal().append(&[1]).unwrap();
        let mut batch = Batch::default();
        other.stage(&mut batch, Item::Summary, &1).unwrap();
        run.store.write(batch).unwrap();
        assert_eq!(
            StoredRun::ids(&run.store).unwrap(),
            BTreeSet::from([run.id, other.id])
        );
        run.delete().unwrap();
        other.delete().unwrap();
        assert!(StoredRun::ids(&run.store).unwrap().is_empty());
    }
}
