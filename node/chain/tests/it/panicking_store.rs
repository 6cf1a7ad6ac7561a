//! An in-memory store that panics once on demand.

use std::sync::atomic::{AtomicBool, Ordering};

use mesh30k_consensus::storage::{
    DurableCallback, FlushMode, FrozenScan, KeyValue, KvStore, MemDisk, MemStore, ScanLimit,
    StoreError, Table, WriteBatch,
};

/// A store with an injectable one-time panic.
pub(crate) struct PanickingStore {
    store: MemStore,
    breaks: AtomicBool,
    is_broken: AtomicBool,
}

impl Default for PanickingStore {
    fn default() -> Self {
        let store = MemDisk::new(FlushMode::Immediate).open();
        Self {
            store,
            breaks: AtomicBool::new(false),
            is_broken: AtomicBool::new(false),
        }
    }
}

impl PanickingStore {
    /// Makes the next lookup of the latest validator-set change panic.
    pub(crate) fn break_once(&self) {
        self.breaks.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.is_broken.load(Ordering::SeqCst)
    }
}

impl KvStore for PanickingStore {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.store.get(table, key)
    }

    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<Vec<KeyValue>, StoreError> {
        self.store.scan(table, from, to, limit)
    }

    fn frozen(&self, table: Table, look: &mut dyn FnMut(FrozenScan<'_>)) {
        self.store.frozen(table, look);
    }

    fn last(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<Option<KeyValue>, StoreError> {
        if table == Table::Misc && self.breaks.swap(false, Ordering::SeqCst) {
            self.is_broken.store(true, Ordering::SeqCst);
            panic!("a defect, as ordered");
        }
        self.store.last(table, from, to)
    }

    fn write(&self, batch: &WriteBatch) -> Result<(), StoreError> {
        self.store.write(batch)
    }

    fn write_durable(&self, batch: &WriteBatch, done: DurableCallback) {
        self.store.write_durable(batch, done);
    }
}
