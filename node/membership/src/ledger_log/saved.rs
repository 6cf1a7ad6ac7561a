//! The last reported [`Snapshot`], in the node's store. After a restart, the event log compares the
//! ledger with it, and so reports what changed while the node was down.
//!
//! An outdated record, as in a backup, only makes the log report some changes again.

use mesh30k_home::store::{Batch, Store, StoreError, Table};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{Hash, Height};

use super::snapshot::Snapshot;

pub(super) struct SavedSnapshot {
    store: Store,
    /// The key of the record, so that the snapshot of another chain is never used.
    genesis: Hash,
    /// What this process has last read or written.
    stored: Option<Snapshot>,
}

impl SavedSnapshot {
    pub(super) const fn new(store: Store, genesis: Hash) -> Self {
        Self {
            store,
            genesis,
            stored: None,
        }
    }

    /// Returns the saved snapshot, unless it is missing, unreadable or newer than the ledger's
    /// `height`. A restored ledger can be older than the store, and all changes would look undone.
    pub(super) fn load(&mut self, height: Height) -> Option<Snapshot> {
        self.stored = self.read().filter(|saved| saved.height <= height);
        self.stored.clone()
    }

    fn read(&self) -> Option<Snapshot> {
        let bytes = self
            .store
            .get(Table::LedgerLog, self.genesis.as_bytes())
            .inspect_err(|error| tracing::warn!(%error, "cannot read the event log's snapshot"))
            .ok()??;
        borsh::from_slice(&bytes)
            .inspect_err(|error| tracing::debug!(%error, "cannot decode the event log's snapshot"))
            .ok()
    }

    /// Saves `snapshot` if it has changed. Blocks on disk I/O.
    pub(super) fn update(&mut self, snapshot: &Snapshot) -> Result<(), StoreError> {
        if let Some(stored) = &self.stored
            && !snapshot.differs_from(stored)
        {
            return Ok(());
        }

        let mut batch = Batch::default();
        batch.put(Table::LedgerLog, self.genesis.as_bytes(), &encode(snapshot));
        self.store.write(batch)?;
        self.store.sync()?;
        self.stored = Some(snapshot.clone());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::snapshot::tests::alone;
    use super::*;

    fn at(height: u64, name: &str) -> Snapshot {
        let mut snapshot = alone(1, name);
        snapshot.height = Height(height);
        snapshot
    }

    fn load(store: &Store, height: u64) -> Option<Snapshot> {
        SavedSnapshot::new(store.clone(), Hash::ZERO).load(Height(height))
    }

    #[test]
    fn writes_only_changes() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let mut saved = SavedSnapshot::new(store.clone(), Hash::ZERO);
        assert_eq!(load(&store, 9), None);

        saved.update(&at(1, "ana")).unwrap();
        saved.update(&at(2, "ana")).unwrap();
        assert_eq!(load(&store, 9), Some(at(1, "ana")));
        saved.update(&at(3, "ben")).unwrap();
        assert_eq!(load(&store, 9), Some(at(3, "ben")));
    }

    #[test]
    fn backup_is_used_unless_its_ledger_is_older() {
        let [dir, copy] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let store = Store::open(dir.path()).unwrap();
        let mut saved = SavedSnapshot::new(store.clone(), Hash::ZERO);
        saved.update(&at(5, "ana")).unwrap();
        store.back_up_to(copy.path()).unwrap();

        let restored = Store::open(copy.path()).unwrap();
        assert_eq!(load(&restored, 5), Some(at(5, "ana")));
        assert_eq!(load(&restored, 4), None);
    }

    #[test]
    fn unreadable_record_and_other_chain_are_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let mut other = SavedSnapshot::new(store.clone(), Hash::of(b"other"));
        other.update(&at(1, "ana")).unwrap();
        assert_eq!(load(&store, 9), None);

        let mut batch = Batch::default();
        batch.put(Table::LedgerLog, Hash::ZERO.as_bytes(), b"garbage");
        store.write(batch).unwrap();
        assert_eq!(load(&store, 9), None);
    }
}
