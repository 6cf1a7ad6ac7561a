//! An in-memory store with fault injection: power loss, torn writes, failed or fake syncs, bit
//! flips and a full disk.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::storage::{
    DurableCallback, FrozenScan, KeyValue, KvStore, ScanLimit, StoreError, Table, Write, WriteBatch,
};

type Name = (Table, Vec<u8>);
type Tables = BTreeMap<Name, Vec<u8>>;

/// Size of the header of each simulated write-ahead log record: length and checksum.
const RECORD_HEADER_BYTES: usize = 4 + CHECKSUM_BYTES;
const CHECKSUM_BYTES: usize = 8;

/// Controls when a durable write completes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlushMode {
    /// The write completes before the call returns.
    Immediate,
    /// The write completes when the test calls [`MemDisk::flush`].
    Manual,
}

/// The outcome of a simulated crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CrashReport {
    /// Number of unsynced batches that survived.
    pub kept_batches: usize,
    /// Number of unsynced batches that were lost, including a torn one.
    pub lost_batches: usize,
}

/// A simulated disk. Its contents persist when handles are dropped and reopened.
#[derive(Clone)]
pub struct MemDisk {
    inner: Arc<Mutex<Disk>>,
}

struct Disk {
    mode: FlushMode,
    visible: Tables,
    durable: Tables,
    wal: Vec<u8>,
    wal_batches: usize,
    pending: Vec<DurableCallback>,
    generation: u64,
    /// Whether syncs report success without persisting anything.
    lies: bool,
    /// Whether writes fail because the disk is full.
    full: bool,
}

/// An open handle to a simulated disk. After the disk crashes, all operations return
/// [`StoreError::Closed`].
#[derive(Clone)]
pub struct MemStore {
    disk: MemDisk,
    generation: u64,
}

impl MemDisk {
    /// Creates an empty disk.
    pub fn new(mode: FlushMode) -> Self {
        Self {
            inner: Arc::new(Mutex::new(Disk {
                mode,
                visible: Tables::new(),
                durable: Tables::new(),
                wal: Vec::new(),
                wal_batches: 0,
                pending: Vec::new(),
                generation: 0,
                lies: false,
                full: false,
            })),
        }
    }

    /// Opens a new handle. Handles opened before the last crash remain closed.
    pub fn open(&self) -> MemStore {
        MemStore {
            disk: self.clone(),
            generation: self.lock().generation,
        }
    }

    /// Makes all writes durable and completes the pending callbacks. Returns the number of
    /// callbacks.
    pub fn flush(&self) -> usize {
        let completed = self.pending();
        self.flush_first(completed);
        completed
    }

    /// Ends a slow sync that began when `count` callbacks were pending. Later ones keep waiting.
    pub fn flush_first(&self, count: usize) {
        let mut disk = self.lock();
        let mut pending = disk.sync();
        disk.pending = pending.split_off(count.min(pending.len()));
        drop(disk);
        for done in pending {
            done(Ok(()));
        }
    }

    /// Simulates a failed sync. Pending callbacks receive an error, and the on-disk state is
    /// undefined. A real process must exit at this point, so follow with [`Self::crash`].
    pub fn fail_flush(&self) {
        let pending = std::mem::take(&mut self.lock().pending);
        for done in pending {
            done(Err(StoreError::Io {
                action: "sync its log",
                reason: "injected fsync failure".to_owned(),
            }));
        }
    }

    /// Enables or disables fake syncs. A fake sync reports success but leaves the data in the
    /// volatile cache.
    pub fn lie_about_syncs(&self, lies: bool) {
        self.lock().lies = lies;
    }

    /// Sets whether the disk is full. All writes to a full disk fail.
    pub fn fill(&self, full: bool) {
        self.lock().full = full;
    }

    /// Returns the number of callbacks waiting for a flush.
    pub fn pending(&self) -> usize {
        self.lock().pending.len()
    }

    /// Returns the number of unsynced bytes in the write-ahead log.
    pub fn unsynced_bytes(&self) -> usize {
        self.lock().wal.len()
    }

    /// Simulates a power loss. Of the unsynced data, only the first `keep_bytes` bytes reach the
    /// disk. Complete batches survive. A torn batch fails its checksum and is dropped with all
    /// later batches. Pending callbacks are never called.
    pub fn crash(&self, keep_bytes: usize) -> CrashReport {
        let (report, orphans) = {
            let mut disk = self.lock();
            let wal = std::mem::take(&mut disk.wal);
            let kept = wal.get(..keep_bytes).unwrap_or(&wal);
            let kept_batches = replay(kept, &mut disk.durable);
            let report = CrashReport {
                kept_batches,
                lost_batches: disk.wal_batches.saturating_sub(kept_batches),
            };
            disk.wal_batches = 0;
            disk.visible = disk.durable.clone();
            disk.generation = disk.generation.wrapping_add(1);
            (report, std::mem::take(&mut disk.pending))
        };
        drop(orphans);
        report
    }

    /// Flips one bit of a stored value to simulate bit rot. Returns `false` if the key or the bit
    /// does not exist.
    pub fn flip_bit(&self, table: Table, key: &[u8], bit: usize) -> bool {
        let mut disk = self.lock();
        let name = (table, key.to_vec());
        let mut flipped = false;
        let Disk {
            visible, durable, ..
        } = &mut *disk;
        for tables in [visible, durable] {
            if let Some(byte) = tables
                .get_mut(&name)
                .and_then(|value| value.get_mut(bit / 8))
            {
                *byte ^= 1 << (bit % 8);
                flipped = true;
            }
        }
        flipped
    }

    /// Removes a key without going through the write-ahead log, to simulate data loss. Returns
    /// `false` if the key did not exist.
    pub fn lose_key(&self, table: Table, key: &[u8]) -> bool {
        let mut disk = self.lock();
        let name = (table, key.to_vec());
        disk.durable.remove(&name);
        disk.visible.remove(&name).is_some()
    }

    fn lock(&self) -> MutexGuard<'_, Disk> {
        self.inner.lock()
    }
}

impl Disk {
    fn sync(&mut self) -> Vec<DurableCallback> {
        if self.lies {
            return std::mem::take(&mut self.pending);
        }
        replay(&self.wal, &mut self.durable);
        self.wal.clear();
        self.wal_batches = 0;
        std::mem::take(&mut self.pending)
    }

    fn apply(&mut self, batch: &WriteBatch) -> Result<(), StoreError> {
        if batch.is_empty() {
            return Ok(());
        }
        if self.full {
            return Err(StoreError::Io {
                action: "write",
                reason: "no space left on device".to_owned(),
            });
        }

        let failed = |reason: String| StoreError::Io {
            action: "encode a batch",
            reason,
        };
        let record = postcard::to_vec(batch).map_err(|e| failed(e.to_string()))?;
        let length = u32::try_from(record.len()).map_err(|e| failed(e.to_string()))?;

        self.wal.extend_from_slice(&length.to_be_bytes());
        self.wal.extend_from_slice(&checksum(&record));
        self.wal.extend_from_slice(&record);
        self.wal_batches += 1;
        write_into(batch, &mut self.visible);
        Ok(())
    }
}

fn checksum(record: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut sum = [0; CHECKSUM_BYTES];
    sum.copy_from_slice(&blake3::hash(record).as_bytes()[..CHECKSUM_BYTES]);
    sum
}

/// Applies records up to the first incomplete or corrupt one. Returns the number of records
/// applied.
fn replay(mut wal: &[u8], tables: &mut Tables) -> usize {
    let mut applied = 0;
    while let Some((header, rest)) = wal.split_at_checked(RECORD_HEADER_BYTES) {
        let (length, sum) = header.split_at(4);
        let length = length
            .iter()
            .fold(0_usize, |n, byte| (n << 8) | usize::from(*byte));
        let Some((record, next)) = rest.split_at_checked(length) else {
            break;
        };
        if checksum(record) != sum {
            break;
        }
        let Ok(batch) = postcard::from_bytes::<WriteBatch>(record) else {
            break;
        };
        write_into(&batch, tables);
        applied += 1;
        wal = next;
    }
    applied
}

fn write_into(batch: &WriteBatch, tables: &mut Tables) {
    for write in batch.writes() {
        match write {
            Write::Put { table, key, value } => {
                tables.insert((*table, key.clone()), value.clone());
            }
            Write::Delete { table, key } => {
                tables.remove(&(*table, key.clone()));
            }
        }
    }
}

fn scan_of(
    tables: &Tables,
    table: Table,
    from: &[u8],
    to: Option<&[u8]>,
    limit: ScanLimit,
) -> Vec<KeyValue> {
    let mut bytes = 0_usize;
    let mut found = Vec::new();
    for ((_, key), value) in tables.range(MemStore::bounds(table, from, to)) {
        if found.len() >= limit.entries || bytes >= limit.bytes {
            break;
        }
        bytes = bytes.saturating_add(key.len()).saturating_add(value.len());
        found.push((key.clone(), value.clone()));
    }
    found
}

impl MemStore {
    fn open(&self) -> Result<MutexGuard<'_, Disk>, StoreError> {
        let disk = self.disk.lock();
        if disk.generation == self.generation {
            Ok(disk)
        } else {
            Err(StoreError::Closed)
        }
    }

    fn bounds(table: Table, from: &[u8], to: Option<&[u8]>) -> (Bound<Name>, Bound<Name>) {
        let end = match (to, Table::ALL.iter().find(|next| **next > table)) {
            (Some(to), _) => Bound::Excluded((table, to.to_vec())),
            (None, Some(next)) => Bound::Excluded((*next, Vec::new())),
            (None, None) => Bound::Unbounded,
        };
        (Bound::Included((table, from.to_vec())), end)
    }
}

impl KvStore for MemStore {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.open()?.visible.get(&(table, key.to_vec())).cloned())
    }

    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<Vec<KeyValue>, StoreError> {
        let disk = self.open()?;
        if to.is_some_and(|to| to <= from) {
            return Ok(Vec::new());
        }
        Ok(scan_of(&disk.visible, table, from, to, limit))
    }

    fn frozen(&self, table: Table, look: &mut dyn FnMut(FrozenScan<'_>)) {
        let copied = self.open().map(|disk| disk.visible.clone());
        look(&|from, limit| {
            copied
                .as_ref()
                .map(|tables| scan_of(tables, table, from, None, limit))
                .map_err(Clone::clone)
        });
    }

    fn last(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<Option<KeyValue>, StoreError> {
        let disk = self.open()?;
        if to.is_some_and(|to| to <= from) {
            return Ok(None);
        }
        let found = disk
            .visible
            .range(Self::bounds(table, from, to))
            .next_back();
        Ok(found.map(|((_, key), value)| (key.clone(), value.clone())))
    }

    fn write(&self, batch: &WriteBatch) -> Result<(), StoreError> {
        self.open()?.apply(batch)
    }

    fn write_durable(&self, batch: &WriteBatch, done: DurableCallback) {
        let outcome = self.open().and_then(|mut disk| {
            disk.apply(batch)?;
            Ok(match disk.mode {
                FlushMode::Immediate => Some(disk.sync()),
                FlushMode::Manual => None,
            })
        });
        match outcome {
            Err(error) => done(Err(error)),
            Ok(Some(synced)) => {
                for earlier in synced {
                    earlier(Ok(()));
                }
                done(Ok(()));
            }
            Ok(None) => self.disk.lock().pending.push(done),
        }
    }
}

#[cfg(test)]
mod tests;
