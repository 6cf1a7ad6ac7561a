//! Snapshot isolation for readers of the state, with an undo record.
//!
//! While a block is being written, readers see the previous values of the keys that it changes. The
//! writer first waits for the readers that started without those values. As in read-copy-update,
//! each generation of readers has its own lock. With a single lock, new readers would queue behind
//! the waiting writer, and one hanging disk read would block them all.

use std::sync::Arc;

#[cfg(feature = "rocksdb")]
use mesh30k_consensus::storage::blocking::wait_for_disk;
use mesh30k_ledger::state::ChangeSet;
use parking_lot::{Mutex, RwLock};

/// The values before the block that is being written, if there is one.
type Previous = Option<Arc<ChangeSet>>;

/// The undo record that a new reader gets. There must be only one writer at a time.
#[derive(Default)]
pub(super) struct Undo(Mutex<Arc<RwLock<Previous>>>);

impl Undo {
    pub(super) fn read<T>(&self, read: impl FnOnce(Option<&Arc<ChangeSet>>) -> T) -> T {
        let current = self.0.lock();
        let generation = Arc::clone(&current);
        let previous = generation.read();
        drop(current);

        read(previous.as_ref())
    }

    /// Publishes `previous` as the undo record for new readers, and waits until all earlier readers
    /// have finished.
    pub(super) fn set(&self, previous: Previous) {
        let earlier = std::mem::replace(&mut *self.0.lock(), Arc::new(RwLock::new(previous)));
        if earlier.try_write().is_none() {
            wait_for_disk(|| drop(earlier.write()));
        }
    }

    /// Blocks all readers during a `write` that has no undo record.
    pub(super) fn without_readers<T>(&self, write: impl FnOnce() -> T) -> T {
        let current = self.0.lock();
        let _no_readers = current.write();
        write()
    }
}

/// Without RocksDB, there is neither a disk nor Tokio.
#[cfg(not(feature = "rocksdb"))]
fn wait_for_disk(wait: impl FnOnce()) {
    wait();
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn hanging_reader_blocks_the_writer_but_no_other_reader() {
        let undo = Undo::default();
        thread::scope(|scope| {
            undo.read(|_| {
                let writer = scope.spawn(|| undo.set(Some(Arc::default())));
                while !undo.read(|previous| previous.is_some()) {
                    thread::yield_now();
                }
                assert!(!writer.is_finished());
            });
        });
    }
}
