//! The production store: one RocksDB instance with one write-ahead log and one flusher thread.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamilyDescriptor, DB, DBCompressionType,
    DEFAULT_COLUMN_FAMILY_NAME, Env, IteratorMode, LruCacheOptions, Options, ReadOptions,
};

use crate::storage::blocking::wait_for_disk;
use crate::storage::flusher::Flusher;
use crate::storage::lock::DirectoryLock;
use crate::storage::recovery::{self, Mark, Tally, error_from, unreadable};
use crate::storage::{
    DurableCallback, FatalHandler, FrozenScan, KeyValue, KvStore, ScanLimit, StoreError, SyncTime,
    Table, Write, WriteBatch, abort_on_fatal, image,
};

/// Total memtable budget, as a multiple of one table's memtable size. It is less than the number of
/// tables, because they are rarely all busy at once.
const BUSY_TABLES: usize = 3;
/// Maximum number of open files.
const MAX_OPEN_FILES: i32 = 128;
/// Fraction of a memtable used for its Bloom filter, which makes lookups of absent keys cheap.
const MEMTABLE_BLOOM: f64 = 0.05;
/// Scans of more entries than this bypass the block cache. A large scan reads each block only once,
/// and caching these blocks would evict the ones needed for point lookups.
const CACHED_SCAN_ENTRIES: usize = 256;
/// Values of at least this many bytes are stored in blob files.
const BLOB_BYTES_MIN: u64 = 4_096;
/// Number of RocksDB threads that flush memtables.
const FLUSHING_THREADS: i32 = 1;
const COMPACTION_THREADS: i32 = 1;
/// Nice value of RocksDB's background threads. Under CPU contention they get a tenth of the CPU
/// time of a consensus thread. At normal priority, flushing a large memtable delayed blocks by half
/// a second. At the lowest priority (19), a flush might never finish on a busy machine.
const BACKGROUND_NICE: i32 = 10;
/// The name of the [`Mark`]. It is in the database's directory, so that it moves with it.
const MARK_FILE: &str = "SYNCED";
/// Memtable size of the default column family, which holds only the [`Tally`].
const TALLY_MEMTABLE_BYTES: usize = 1 << 20;

/// The memory budget of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RocksMemory {
    /// Size of the block cache, which all tables share.
    pub block_cache_bytes: usize,
    /// Memtable size per table. The state table gets twice this size. The total for all tables is
    /// limited to three times this size.
    pub memtable_bytes: usize,
}

impl Default for RocksMemory {
    /// Returns an 8 MiB block cache and 4 MiB memtables.
    fn default() -> Self {
        Self {
            block_cache_bytes: 8 << 20,
            memtable_bytes: 4 << 20,
        }
    }
}

/// A key-value store backed by RocksDB.
///
/// Opening it drops a torn tail, and fails if synced data is lost; see [`recovery`]. After a failed
/// fsync, the fatal handler runs and all later writes fail.
pub struct RocksStore {
    // Must be dropped first. The flusher thread holds a reference to the database, which keeps the
    // lock file locked.
    flusher: Flusher,
    db: Arc<DB>,
    /// The number of batches in the database. It is locked during a write.
    batches: Arc<Mutex<u64>>,
    failed: Arc<AtomicBool>,
    /// Must be dropped last. An image has no lock.
    _lock: Option<DirectoryLock>,
}

impl RocksStore {
    /// Opens or creates the database in `path` with the [`RocksMemory::default`] budget.
    ///
    /// # Errors
    /// See [`Self::open_with`].
    pub fn open(path: &Path, fatal: FatalHandler) -> Result<Self, StoreError> {
        Self::open_with(path, RocksMemory::default(), fatal)
    }

    /// Opens or creates the database in `path`.
    ///
    /// # Errors
    /// Returns [`StoreError::Locked`] if another process has the database open,
    /// [`StoreError::Corrupt`] if its files are inconsistent, and [`StoreError::Io`] for other
    /// failures.
    pub fn open_with(
        path: &Path,
        memory: RocksMemory,
        fatal: FatalHandler,
    ) -> Result<Self, StoreError> {
        let lock = DirectoryLock::take(path)?;
        start_background_threads();
        let options = database_options(memory);
        let mark = Mark(path.join(MARK_FILE));
        let synced_batches = mark.read()?;
        recovery::recover(path, &options, &Table::ALL.map(Table::name), synced_batches)?;

        let mut lru = LruCacheOptions::default();
        lru.set_capacity(memory.block_cache_bytes);
        // By default, a small cache is split into 512 KiB shards. The index of a large file does
        // not fit into one shard, so RocksDB would reread the index for every key. Use a single
        // shard instead.
        lru.set_num_shard_bits(0);
        let cache = Cache::new_lru_cache_opts(&lru);
        let tables = column_families(&cache, memory);
        let db =
            DB::open_cf_descriptors(&options, path, tables).map_err(|e| error_from("open", &e))?;
        refuse_lost_tables(&db, path)?;
        let batches = Arc::new(Mutex::new(Tally::read(&db)?.check(synced_batches)?));

        let db = Arc::new(db);
        let failed = Arc::new(AtomicBool::new(false));
        let synced = Arc::clone(&db);
        let tripped = Arc::clone(&failed);
        let written = Arc::clone(&batches);
        let flusher = Flusher::spawn(
            move || {
                sync_log(&synced, &written, &mark)
                    .inspect_err(|_| tripped.store(true, Ordering::SeqCst))
            },
            fatal,
        )?;
        Ok(Self {
            flusher,
            db,
            batches,
            failed,
            _lock: Some(lock),
        })
    }

    /// Opens a read-only image of the database in `path`, which another process may be writing. The
    /// image has the content that a crash would leave. Its files are put in the new directory
    /// `scratch`, which the caller deletes.
    ///
    /// # Errors
    /// Returns [`StoreError::Corrupt`] if the files are inconsistent, and [`StoreError::Io`] for
    /// other failures.
    pub fn open_image(path: &Path, scratch: &Path) -> Result<Self, StoreError> {
        image::take(path, scratch).map_err(|e| StoreError::Io {
            action: "copy its files",
            reason: e.to_string(),
        })?;

        let memory = RocksMemory::default();
        let cache = Cache::new_lru_cache(memory.block_cache_bytes);
        let tables = column_families(&cache, memory);
        let mut options = database_options(memory);
        options.create_if_missing(false);

        let synced = Mark(scratch.join(MARK_FILE)).read()?;
        recovery::recover(scratch, &options, &Table::ALL.map(Table::name), synced)?;
        let options = recovery::read_only(&options);
        let db = DB::open_cf_descriptors_read_only(&options, scratch, tables, false);
        let db = Arc::new(db.map_err(|e| error_from("open", &e))?);

        Ok(Self {
            flusher: Flusher::spawn(|| Ok(()), abort_on_fatal())?,
            db,
            batches: Arc::default(),
            failed: Arc::default(),
            _lock: None,
        })
    }

    /// Returns the approximate memory used by memtables and cached blocks, in bytes.
    pub fn memory_bytes(&self) -> u64 {
        let sum_of = |tables: &[Table], property: &str| {
            let families = tables.iter().filter_map(|table| self.table(*table).ok());
            let values = families.filter_map(|family| {
                self.db
                    .property_int_value_cf(family, property)
                    .ok()
                    .flatten()
            });
            values.fold(0, u64::saturating_add)
        };

        // All tables share one cache, including index blocks, so querying one table is enough.
        let cached = sum_of(&Table::ALL[..1], "rocksdb.block-cache-usage");
        cached
            .saturating_add(sum_of(&Table::ALL, "rocksdb.cur-size-all-mem-tables"))
            .saturating_add(sum_of(&Table::ALL, "rocksdb.estimate-table-readers-mem"))
    }

    fn table(&self, table: Table) -> Result<&rocksdb::ColumnFamily, StoreError> {
        let name = table.name();
        self.db.cf_handle(name).ok_or_else(|| StoreError::Corrupt {
            reason: format!("column family {name} is missing"),
        })
    }

    fn write_batch(&self, batch: &WriteBatch) -> Result<(), StoreError> {
        if self.failed.load(Ordering::SeqCst) {
            return Err(StoreError::Closed);
        }
        if batch.is_empty() {
            return Ok(());
        }
        let mut native = rocksdb::WriteBatch::default();
        for write in batch.writes() {
            match write {
                Write::Put { table, key, value } => native.put_cf(self.table(*table)?, key, value),
                Write::Delete { table, key } => native.delete_cf(self.table(*table)?, key),
            }
        }

        wait_for_disk(|| {
            let mut batches = self.batches.lock();
            Tally::count(&mut native, *batches + 1);
            self.db.write(native).map_err(|e| error_from("write", &e))?;
            *batches += 1;
            Ok(())
        })
    }

    fn read_options(from: &[u8], to: Option<&[u8]>) -> ReadOptions {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(from);
        if let Some(to) = to {
            options.set_iterate_upper_bound(to);
        }
        options
    }
}

impl KvStore for RocksStore {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.db
            .get_cf(self.table(table)?, key)
            .map_err(|e| error_from("read", &e))
    }

    fn get_many(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, StoreError> {
        let sorted = keys.is_sorted();
        let values = self
            .db
            .batched_multi_get_cf(self.table(table)?, keys.iter().copied(), sorted);
        let read = |value: Result<Option<rocksdb::DBPinnableSlice<'_>>, rocksdb::Error>| {
            value
                .map(|value| value.map(|value| value.to_vec()))
                .map_err(|e| error_from("read", &e))
        };
        values.into_iter().map(read).collect()
    }

    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<Vec<KeyValue>, StoreError> {
        if to.is_some_and(|to| to <= from) {
            return Ok(Vec::new());
        }
        let mut options = Self::read_options(from, to);
        options.fill_cache(limit.entries <= CACHED_SCAN_ENTRIES);
        collect(
            self.db
                .iterator_cf_opt(self.table(table)?, options, IteratorMode::Start),
            limit,
        )
    }

    fn frozen(&self, table: Table, look: &mut dyn FnMut(FrozenScan<'_>)) {
        let snapshot = self.db.snapshot();
        look(&|from, limit| {
            let mut options = Self::read_options(from, None);
            options.fill_cache(false);
            collect(
                snapshot.iterator_cf_opt(self.table(table)?, options, IteratorMode::Start),
                limit,
            )
        });
    }

    fn last(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<Option<KeyValue>, StoreError> {
        if to.is_some_and(|to| to <= from) {
            return Ok(None);
        }
        let options = Self::read_options(from, to);
        match self
            .db
            .iterator_cf_opt(self.table(table)?, options, IteratorMode::End)
            .next()
        {
            None => Ok(None),
            Some(Ok((key, value))) => Ok(Some((key.into_vec(), value.into_vec()))),
            Some(Err(e)) => Err(error_from("scan", &e)),
        }
    }

    fn write(&self, batch: &WriteBatch) -> Result<(), StoreError> {
        self.write_batch(batch)
    }

    fn sync_time(&self) -> SyncTime {
        self.flusher.sync_time()
    }

    fn write_durable(&self, batch: &WriteBatch, done: DurableCallback) {
        match self.write_batch(batch) {
            Ok(()) => self.flusher.submit(done),
            Err(error) => done(Err(error)),
        }
    }
}

/// Fails if a table or blob file is missing or truncated. RocksDB would notice that only when it
/// reads the file.
fn refuse_lost_tables(db: &DB, folder: &Path) -> Result<(), StoreError> {
    let failed = |error: rocksdb::Error| error_from("list its files", &error);
    // A compaction may already be running. It can now only add files.
    db.disable_file_deletions().map_err(failed)?;
    let tables = db.live_files().map_err(failed)?;

    let mut blob_bytes = 0_u64;
    for family in Table::ALL
        .iter()
        .filter_map(|table| db.cf_handle(table.name()))
    {
        let live_bytes = db
            .property_int_value_cf(family, "rocksdb.live-blob-file-size")
            .map_err(failed)?;
        blob_bytes = blob_bytes.saturating_add(live_bytes.unwrap_or(0));
    }

    let table_bytes = tables.iter().map(|file| file.size as u64).sum();
    refuse_short(folder, "sst", table_bytes)?;
    refuse_short(folder, "blob", blob_bytes)?;
    db.enable_file_deletions().map_err(failed)
}

/// Fails if the files with this extension have fewer than `expected_bytes` in total.
fn refuse_short(folder: &Path, extension: &str, expected_bytes: u64) -> Result<(), StoreError> {
    let mut found_bytes = 0_u64;
    for entry in std::fs::read_dir(folder).map_err(unreadable)? {
        let path = entry.map_err(unreadable)?.path();
        if path.extension().is_some_and(|found| found == extension) {
            match path.metadata() {
                // An obsolete file has just been deleted.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                file => found_bytes = found_bytes.saturating_add(file.map_err(unreadable)?.len()),
            }
        }
    }

    if found_bytes < expected_bytes {
        let folder = folder.display();
        let reason = format!(
            "the *.{extension} files in {folder} have {found_bytes} bytes instead of \
             {expected_bytes}"
        );
        return Err(StoreError::Corrupt { reason });
    }
    Ok(())
}

/// Collects entries from an iterator, up to the limit.
fn collect(
    items: impl Iterator<Item = Result<(Box<[u8]>, Box<[u8]>), rocksdb::Error>>,
    limit: ScanLimit,
) -> Result<Vec<KeyValue>, StoreError> {
    let mut bytes = 0_usize;
    let mut found = Vec::new();
    for item in items {
        if found.len() >= limit.entries || bytes >= limit.bytes {
            break;
        }
        let (key, value) = item.map_err(|e| error_from("scan", &e))?;
        bytes = bytes.saturating_add(key.len()).saturating_add(value.len());
        found.push((key.into_vec(), value.into_vec()));
    }
    Ok(found)
}

/// Syncs the write-ahead log, and raises the mark to the batches that were written before.
fn sync_log(db: &DB, batches: &Mutex<u64>, mark: &Mark) -> Result<(), StoreError> {
    let covered = *batches.lock();
    db.flush_wal(true)
        .map_err(|e| error_from("sync its log", &e))?;
    recovery::flush_drive_cache(db.path())?;
    mark.raise(covered);
    Ok(())
}

/// Starts the process-wide flush and compaction threads at low priority. Threads inherit the
/// priority of their parent, so a temporary low-priority thread spawns them. If this fails, RocksDB
/// starts them at normal priority when it opens a database.
fn start_background_threads() {
    let begin = || {
        // On other systems, `nice` applies to the whole process.
        if cfg!(target_os = "linux") {
            rustix::process::nice(BACKGROUND_NICE).ok();
        }
        if let Ok(mut threads) = Env::new() {
            threads.set_high_priority_background_threads(FLUSHING_THREADS);
            threads.set_low_priority_background_threads(COMPACTION_THREADS);
        }
    };

    if let Ok(thread) = std::thread::Builder::new()
        .name("rocksdb-begin".into())
        .spawn(begin)
    {
        thread.join().ok();
    }
}

fn database_options(memory: RocksMemory) -> Options {
    let mut options = recovery::options();
    options.create_missing_column_families(true);
    // The tally reveals damage to a log only if it needs that log for as long as any table does.
    options.set_atomic_flush(true);
    options.set_paranoid_checks(true);
    options.set_db_write_buffer_size(memory.memtable_bytes.saturating_mul(BUSY_TABLES));
    options.set_max_open_files(MAX_OPEN_FILES);
    options.set_max_background_jobs(FLUSHING_THREADS + COMPACTION_THREADS);
    options
}

fn column_families(cache: &Cache, memory: RocksMemory) -> Vec<ColumnFamilyDescriptor> {
    let mut tally = recovery::options();
    tally.set_write_buffer_size(TALLY_MEMTABLE_BYTES.min(memory.memtable_bytes));

    let mut families = vec![ColumnFamilyDescriptor::new(
        DEFAULT_COLUMN_FAMILY_NAME,
        tally,
    )];
    for table in Table::ALL {
        let options = table_options(table, cache, memory);
        families.push(ColumnFamilyDescriptor::new(table.name(), options));
    }
    families
}

fn table_options(table: Table, cache: &Cache, memory: RocksMemory) -> Options {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_bloom_filter(10.0, false);

    let mut options = Options::default();
    options.set_write_buffer_size(memory.memtable_bytes);
    options.set_max_write_buffer_number(2);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_memtable_whole_key_filtering(true);
    options.set_memtable_prefix_bloom_ratio(MEMTABLE_BLOOM);

    match table {
        Table::State => {
            // Hashes and keys are incompressible, so disable compression. Use a larger memtable to
            // make compactions less frequent.
            options.set_compression_type(DBCompressionType::None);
            options.set_write_buffer_size(memory.memtable_bytes.saturating_mul(2));
        }
        Table::Blocks | Table::RaftLog => {
            // Store blocks in blob files, so that compaction does not rewrite them repeatedly.
            options.set_enable_blob_files(true);
            options.set_min_blob_size(BLOB_BYTES_MIN);
            options.set_enable_blob_gc(true);
            // Log entries consist mostly of incompressible signatures and are deleted soon.
            let is_log = matches!(table, Table::RaftLog);
            let compression = if is_log {
                DBCompressionType::None
            } else {
                DBCompressionType::Lz4
            };
            options.set_compression_type(compression);
            options.set_blob_compression_type(compression);
        }
        Table::RaftMeta | Table::Registry | Table::Misc => {}
    }

    options.set_block_based_table_factory(&blocks);
    options
}
