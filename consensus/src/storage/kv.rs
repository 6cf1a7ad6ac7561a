//! The key-value store interface.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::storage::{StoreError, WriteBatch};

/// A key-value pair.
pub type KeyValue = (Vec<u8>, Vec<u8>);

/// A callback that is called once, from any thread, when a write is durable or has failed. It is
/// never called after a crash or after the store is closed.
pub type DurableCallback = Box<dyn FnOnce(Result<(), StoreError>) + Send>;

/// Scans a table snapshot from a key onwards, like [`KvStore::scan`] without an upper bound.
pub type FrozenScan<'a> = &'a dyn Fn(&[u8], ScanLimit) -> Result<Vec<KeyValue>, StoreError>;

/// The keyspaces of the database. They share one write-ahead log, so a batch that spans several
/// tables is atomic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Table {
    /// Entries of all Raft groups.
    RaftLog,
    /// Votes, log heads, memberships and snapshots of all Raft groups.
    RaftMeta,
    /// Final ledger state.
    State,
    /// Blocks, certificates and receipts.
    Blocks,
    /// Sector registries.
    Registry,
    /// Small node-local records.
    Misc,
}

impl Table {
    /// All tables.
    pub const ALL: [Self; 6] = [
        Self::RaftLog,
        Self::RaftMeta,
        Self::State,
        Self::Blocks,
        Self::Registry,
        Self::Misc,
    ];

    /// Returns the table's stable on-disk name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::RaftLog => "raft_log",
            Self::RaftMeta => "raft_meta",
            Self::State => "state",
            Self::Blocks => "blocks",
            Self::Registry => "registry",
            Self::Misc => "misc",
        }
    }
}

/// Limits on the size of a scan result. The scan stops at whichever limit it reaches first, but
/// returns at least one entry if the range is not empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScanLimit {
    /// Maximum number of entries.
    pub entries: usize,
    /// The scan stops once the keys and values total this many bytes.
    pub bytes: usize,
}

impl ScanLimit {
    /// The default byte limit. It is large enough for a page of results without using much memory.
    pub const DEFAULT_BYTES: usize = 4 << 20;

    /// Returns a limit of `entries` entries and the default number of bytes.
    pub const fn entries(entries: usize) -> Self {
        Self {
            entries,
            bytes: Self::DEFAULT_BYTES,
        }
    }
}

/// An ordered key-value store with atomic batches and group commit.
///
/// Writes become visible and durable in call order, so a crash always leaves a prefix of the
/// writes.
pub trait KvStore: Send + Sync + 'static {
    /// Returns the value of a key.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError>;

    /// Returns the values of several keys, in the order of the keys. Implementations may batch the
    /// reads.
    fn get_many(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, StoreError> {
        keys.iter().map(|key| self.get(table, key)).collect()
    }

    /// Returns the entries with `from <= key < to` in ascending order. If `to` is `None`, scans to
    /// the end of the table.
    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<Vec<KeyValue>, StoreError>;

    /// Calls `look` with a point-in-time snapshot of a table. The snapshot does not block
    /// concurrent writes, but they use extra space until it is released.
    fn frozen(&self, table: Table, look: &mut dyn FnMut(FrozenScan<'_>));

    /// Returns the entry with the greatest key in `from <= key < to`.
    fn last(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<Option<KeyValue>, StoreError>;

    /// Writes a batch atomically without syncing. The write survives a process crash, but not
    /// necessarily a power loss.
    fn write(&self, batch: &WriteBatch) -> Result<(), StoreError>;

    /// Writes a batch atomically and calls `done` once it is durable. The data can be read as soon
    /// as this returns.
    fn write_durable(&self, batch: &WriteBatch, done: DurableCallback);

    /// Calls `done` once all earlier writes are durable.
    fn flush(&self, done: DurableCallback) {
        self.write_durable(&WriteBatch::new(), done);
    }

    /// Returns how long this store's fsyncs take. Never waits for the disk.
    fn sync_time(&self) -> SyncTime {
        SyncTime::default()
    }

    /// Returns the entries whose key starts with `prefix` and is at least `from`. Pass the prefix
    /// as `from` to scan from the start.
    fn scan_prefix(
        &self,
        table: Table,
        prefix: &[u8],
        from: &[u8],
        limit: ScanLimit,
    ) -> Result<Vec<KeyValue>, StoreError> {
        let start = if from > prefix { from } else { prefix };
        self.scan(table, start, prefix_end(prefix).as_deref(), limit)
    }
}

/// The measured duration of a store's fsyncs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncTime {
    /// The fastest of the last three fsyncs, so that one outlier does not count. Zero unless all
    /// three are recent.
    pub recent: Duration,
    /// Time for which the current fsync has been running. Zero if there is none.
    pub running: Duration,
}

/// Returns the smallest key that is greater than every key with this prefix, or `None` if all bytes
/// of the prefix are 255.
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if let Some(next) = last.checked_add(1) {
            end.push(next);
            return Some(end);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::prefix_end;

    #[test]
    fn prefix_end_is_tightest_bound() {
        assert_eq!(prefix_end(&[1, 2]), Some(vec![1, 3]));
        assert_eq!(prefix_end(&[1, 255]), Some(vec![2]));
        assert_eq!(prefix_end(&[255, 255]), None);
        assert_eq!(prefix_end(&[]), None);
    }
}
