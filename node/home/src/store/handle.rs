//! The handle to the store.

use std::collections::VecDeque;
use std::fmt;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mesh30k_consensus::storage::blocking::wait_for_disk;
use mesh30k_consensus::storage::recovery::{self, Tally};
use mesh30k_runtime::clock::monotonic_us;
use parking_lot::{Mutex, MutexGuard, RwLock};
use rocksdb::{DB, ReadOptions, WriteBatch};
use serde::de::DeserializeOwned;

use super::batch::{Batch, Table};
use super::database::{self, Access, DIR, Description, Epoch};
use super::error::{Damage, StoreError};
use super::repair::repair;

/// A scan reads this many entries at a time, or fewer if they have [`PAGE_BYTES`].
const PAGE_ENTRIES: usize = 256;
const PAGE_BYTES: usize = 1 << 20;
/// Minimum time between two attempts to reopen the database, because each one replays the
/// write-ahead log.
const REOPEN_INTERVAL_US: u64 = 1_000_000;
/// The number of attempts to open the store from another process. An attempt fails if the node
/// replaces a file at that moment.
const READ_ATTEMPTS: usize = 10;

/// A key and its value.
type Entry = (Vec<u8>, Vec<u8>);

/// The store of one node. Clones share the same database.
///
/// [`Self::write`] blocks no other task, so async code may call it. The other methods block.
#[derive(Clone)]
pub struct Store(Arc<Shared>);

/// The locks are taken in the order of these fields.
struct Shared {
    path: PathBuf,
    epoch: Epoch,
    /// The number of durable batches. It stays locked during a sync, so all callers that wait for
    /// the lock can share the next sync.
    synced: Mutex<u64>,
    writer: Mutex<Writer>,
    /// `None` if the database could not be reopened. Each read then opens its own read-only handle.
    db: RwLock<Option<DB>>,
}

struct Writer {
    /// The number of batches in the database.
    batches: u64,
    health: Health,
}

enum Health {
    Writable,
    /// A write or a sync has failed, after which RocksDB refuses all writes.
    Failed {
        error: rocksdb::Error,
        reopen_at_us: u64,
    },
    /// The reopened database differs from what was written. The node must restart, because its
    /// state in memory no longer matches the database.
    Damaged(Damage),
    ReadOnly,
}

impl Store {
    /// Opens or creates the store of a data directory, which the caller has locked. Repairs a
    /// damaged store, and adds that to the directory's list of losses.
    pub fn open(data_dir: &Path) -> Result<Self, StoreError> {
        let path = data_dir.join(DIR);
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&path);
        made.map_err(|error| StoreError::file(&path, error))?;

        let (db, description) = match database::verify(&path, Access::Exclusive) {
            Ok(Some((reader, description))) => {
                drop(reader);
                // This flushes the write-ahead log to a table file, so all batches are durable.
                let db = database::open(&path)?;
                database::mark(&path).raise(description.batches);
                (db, description)
            }
            Ok(None) => {
                let db = database::open(&path)?;
                let description = database::begin_epoch(&db)?;
                database::set_mark(&path, description.batches)?;
                (db, description)
            }
            Err(StoreError::Damaged { damage, .. }) => repair(data_dir, &damage)?,
            Err(error) => return Err(error),
        };
        Ok(Self::new(db, description, Health::Writable))
    }

    /// Opens a snapshot of the store of a node that may be running, and changes no file. Returns
    /// `None` if the node has never created its store.
    pub fn open_read_only(data_dir: &Path) -> Result<Option<Self>, StoreError> {
        let path = data_dir.join(DIR);
        let mut verified = database::verify(&path, Access::Shared);
        for _ in 1..READ_ATTEMPTS {
            if verified.is_ok() {
                break;
            }
            verified = database::verify(&path, Access::Shared);
        }
        Ok(verified?.map(|(db, description)| Self::new(db, description, Health::ReadOnly)))
    }

    fn new(db: DB, Description { epoch, batches }: Description, health: Health) -> Self {
        Self(Arc::new(Shared {
            path: db.path().to_owned(),
            epoch,
            synced: Mutex::new(batches),
            writer: Mutex::new(Writer { batches, health }),
            db: RwLock::new(Some(db)),
        }))
    }

    /// Returns the current epoch. Nothing that was written and synced in this epoch is lost.
    pub fn epoch(&self) -> Epoch {
        self.0.epoch
    }

    /// Applies a batch atomically. It survives a crash of the process, and after [`Self::sync`]
    /// also a power loss.
    ///
    /// # Errors
    /// The disk is full or has failed. No later read or write sees the batch.
    pub fn write(&self, batch: Batch) -> Result<(), StoreError> {
        if batch.changes.is_empty() {
            return Ok(());
        }
        let mut native = WriteBatch::default();
        for (key, value) in batch.changes {
            match value {
                Some(value) => native.put(key, value),
                None => native.delete(key),
            }
        }
        wait_for_disk(|| self.write_native(native))
    }

    fn write_native(&self, mut native: WriteBatch) -> Result<(), StoreError> {
        let mut writer = self.0.writer()?;
        let number = writer.batches + 1;
        Tally::count(&mut native, number);
        self.0
            .with_db(|db| db.write(native))?
            .map_err(|error| self.0.fail(&mut writer, error))?;
        writer.batches = number;
        Ok(())
    }

    /// Waits until all earlier writes survive a power loss. Concurrent callers share one sync, and
    /// writes continue meanwhile.
    pub fn sync(&self) -> Result<(), StoreError> {
        self.0.sync()
    }

    /// Returns the value of a key that holds JSON.
    ///
    /// # Errors
    /// The value has another type, or the store cannot be read.
    pub fn get_json<T: DeserializeOwned>(
        &self,
        table: Table,
        key: &[u8],
    ) -> Result<Option<T>, StoreError> {
        let json = self.get(table, key)?;
        json.map(|json| serde_json::from_slice(&json))
            .transpose()
            .map_err(StoreError::Undecodable)
    }

    /// Returns the value of a key.
    pub fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.0.read(|db| db.get(table.key(key)))
    }

    /// Returns the entries whose key starts with `prefix`, in the order of their keys. The iterator
    /// holds no lock, and may see writes that happen meanwhile. It ends after an error.
    pub fn scan(
        &self,
        table: Table,
        prefix: &[u8],
    ) -> impl Iterator<Item = Result<(Vec<u8>, Vec<u8>), StoreError>> + use<> {
        self.scan_from(table, prefix, prefix)
    }

    /// Like [`Self::scan`], but starts at the key `from`.
    pub(crate) fn scan_from(&self, table: Table, prefix: &[u8], from: &[u8]) -> Scan {
        Scan {
            store: self.clone(),
            prefix: table.key(prefix),
            next: Some(table.key(from)),
            page: VecDeque::new(),
        }
    }

    /// Returns the first key of a table that is not less than `from`.
    pub(crate) fn first_key(
        &self,
        table: Table,
        from: &[u8],
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let mut page = self.page(&table.key(&[]), &table.key(from), 1)?;
        Ok(page.pop_front().map(|(mut key, _)| key.split_off(1)))
    }

    /// Rewrites the files with the keys from `first` to `last`, so that they no longer contain
    /// deleted values.
    pub(crate) fn compact(
        &self,
        table: Table,
        first: &[u8],
        last: &[u8],
    ) -> Result<(), StoreError> {
        self.0.read(|db| {
            db.flush()
                .map(|()| db.compact_range(Some(table.key(first)), Some(table.key(last))))
        })
    }

    /// Copies all tables but [`Table::Results`] to a new store in the directory `data_dir`. The
    /// copy has its own epoch, because the original may change afterwards.
    pub fn back_up_to(&self, data_dir: &Path) -> Result<(), StoreError> {
        let copy = Self::open(data_dir)?;
        let mut from = vec![Table::Results as u8 + 1];
        loop {
            let page = self.page(&[], &from, PAGE_ENTRIES)?;
            let Some((last, _)) = page.back() else { break };
            from = successor(last);
            copy.write(Batch {
                changes: page
                    .into_iter()
                    .map(|(key, value)| (key, Some(value)))
                    .collect(),
            })?;
        }
        copy.sync()?;
        copy.0.read(DB::flush)
    }

    /// Reads one page of the entries that start with `prefix`, beginning at the key `from`. All
    /// keys include the table byte.
    fn page(
        &self,
        prefix: &[u8],
        from: &[u8],
        entries_max: usize,
    ) -> Result<VecDeque<Entry>, StoreError> {
        // Without the bound, RocksDB would step over all deleted keys that follow the prefix.
        let mut options = ReadOptions::default();
        options.set_iterate_range(rocksdb::PrefixRange(prefix));

        self.0.read(|db| {
            let mut entries = db.raw_iterator_opt(options);
            entries.seek(from);
            let mut page = VecDeque::new();
            let mut bytes = 0;
            while let Some((key, value)) = entries.item() {
                bytes += value.len();
                page.push_back((key.to_vec(), value.to_vec()));
                if page.len() >= entries_max || bytes >= PAGE_BYTES {
                    break;
                }
                entries.next();
            }
            entries.status().map(|()| page)
        })
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Store").field(&self.0.path).finish()
    }
}

impl Shared {
    fn with_db<T>(&self, work: impl FnOnce(&DB) -> T) -> Result<T, StoreError> {
        match &*self.db.read() {
            Some(db) => Ok(work(db)),
            None => Ok(work(&database::open_read_only(&self.path)?)),
        }
    }

    fn read<T>(
        &self,
        work: impl FnOnce(&DB) -> Result<T, rocksdb::Error>,
    ) -> Result<T, StoreError> {
        self.with_db(work)?
            .map_err(|error| StoreError::database(&self.path, error))
    }

    fn sync(&self) -> Result<(), StoreError> {
        let wanted = self.writer.lock().batches;
        let mut synced = self.synced.lock();
        if *synced >= wanted {
            return Ok(());
        }
        let covered = self.writer()?.batches;
        self.with_db(|db| db.flush_wal(true))?
            .map_err(|error| self.fail(&mut self.writer.lock(), error))?;
        recovery::flush_drive_cache(&self.path)
            .map_err(|error| StoreError::recovery(&self.path, error))?;
        *synced = covered;
        database::mark(&self.path).raise(covered);
        Ok(())
    }

    /// Returns the writer once the database accepts writes.
    fn writer(&self) -> Result<MutexGuard<'_, Writer>, StoreError> {
        let mut writer = self.writer.lock();
        if let Health::Failed { reopen_at_us, .. } = writer.health
            && monotonic_us() >= reopen_at_us
            && database::has_room(&self.path)?
        {
            writer.health = self.reopen(writer.batches);
        }

        match &writer.health {
            Health::Writable => Ok(writer),
            Health::Failed { error, .. } => Err(StoreError::database(&self.path, error.clone())),
            Health::Damaged(damage) => Err(StoreError::damaged(&self.path, damage.clone())),
            Health::ReadOnly => Err(StoreError::ReadOnly {
                path: self.path.clone(),
            }),
        }
    }

    /// Logs a write error, and refuses further writes until the database is reopened.
    fn fail(&self, writer: &mut Writer, error: rocksdb::Error) -> StoreError {
        tracing::warn!(rate_limited = true, %error, "cannot write to the store");
        if matches!(writer.health, Health::Writable) {
            writer.health = Health::Failed {
                error: error.clone(),
                reopen_at_us: 0,
            };
        }
        StoreError::database(&self.path, error)
    }

    /// Closes and reopens the database, and checks that it has exactly `batches` batches. The
    /// RocksDB bindings offer no other way to clear a write error.
    fn reopen(&self, batches: u64) -> Health {
        let mut db = self.db.write();
        *db = None;
        let reopened = match database::options().and_then(|options| DB::open(&options, &self.path))
        {
            Ok(reopened) => db.insert(reopened),
            Err(error) => {
                let reopen_at_us = monotonic_us().saturating_add(REOPEN_INTERVAL_US);
                return Health::Failed {
                    error,
                    reopen_at_us,
                };
            }
        };

        match Tally::read(reopened).and_then(|tally| tally.check(batches)) {
            Ok(found) if found == batches => {
                tracing::info!("the store accepts writes again");
                Health::Writable
            }
            Ok(found) => Health::Damaged(Damage::UnexpectedWrites {
                found,
                expected: batches,
            }),
            Err(error) => Health::Damaged(Damage::Corruption(error.to_string())),
        }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        if let Err(error) = self.sync() {
            tracing::warn!(%error, "cannot sync the store's last writes");
        }
    }
}

/// An iterator over the entries with one prefix.
pub(crate) struct Scan {
    store: Store,
    prefix: Vec<u8>,
    /// The key at which the next page starts, or `None` after the last page.
    next: Option<Vec<u8>>,
    page: VecDeque<Entry>,
}

impl Iterator for Scan {
    type Item = Result<Entry, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.page.is_empty() {
            let from = self.next.take()?;
            self.page = match self.store.page(&self.prefix, &from, PAGE_ENTRIES) {
                Ok(page) => page,
                Err(error) => return Some(Err(error)),
            };
            self.next = self.page.back().map(|(last, _)| successor(last));
        }
        let (mut key, value) = self.page.pop_front()?;
        Some(Ok((key.split_off(1), value)))
    }
}

/// Returns the least key that is greater than `key`.
pub(crate) fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}
