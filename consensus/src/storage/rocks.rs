//! The production store: one RocksDB instance with one write-ahead log and one flusher thread.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamilyDescriptor, DB, DBCompressionType, DBRecoveryMode, Env,
    ErrorKind, IteratorMode, LogLevel, LruCacheOptions, Options, ReadOptions,
};

use crate::storage::blocking::wait_for_disk;
use crate::storage::files;
use crate::storage::flusher::Flusher;
use crate::storage::log_mark::LogWatch;
use crate::storage::{
    DurableCallback, FatalHandler, FrozenScan, KeyValue, KvStore, ScanLimit, StoreError, SyncTime,
    Table, Write, WriteBatch, abort_on_fatal, image,
};

/// Total memtable budget, as a multiple of one table's memtable size. It is less than the number of
/// tables, because they are rarely all busy at once.
const BUSY_TABLES: usize = 3;
/// Total WAL size above which idle tables are flushed, so that they do not pin old WAL files.
const MAX_WAL_BYTES: u64 = 64 << 20;
/// WAL size limit as a multiple of the memtable size. It applies if the result exceeds
/// `MAX_WAL_BYTES`.
const WAL_BUFFERS: u64 = 4;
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
/// Number of RocksDB info log files to keep.
const TEXT_LOGS: usize = 2;
const TEXT_LOG_BYTES: usize = 1 << 20;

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
/// The only damage that recovery tolerates is a torn write at the end of the write-ahead log.
/// RocksDB detects missing older logs through its manifest. A directory without `CURRENT` or the
/// newest log is rejected before opening. After a failed fsync, the fatal handler runs and all
/// later writes fail.
pub struct RocksStore {
    // Must be dropped first. The flusher thread holds a reference to the database, which keeps the
    // lock file locked.
    flusher: Flusher,
    db: Arc<DB>,
    failed: Arc<AtomicBool>,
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
        files::refuse_incomplete(path)?;
        start_background_threads();
        let options = database_options(memory);
        let mut lru = LruCacheOptions::default();
        lru.set_capacity(memory.block_cache_bytes);
        // By default, a small cache is split into 512 KiB shards. The index of a large file does
        // not fit into one shard, so RocksDB would reread the index for every key. Use a single
        // shard instead.
        lru.set_num_shard_bits(0);
        let cache = Cache::new_lru_cache_opts(&lru);
        let tables = Table::ALL.map(|table| {
            ColumnFamilyDescriptor::new(table.name(), table_options(table, &cache, memory))
        });
        let db =
            DB::open_cf_descriptors(&options, path, tables).map_err(|e| open_error(path, &e))?;
        refuse_lost_tables(&db, path)?;
        let db = Arc::new(db);
        let failed = Arc::new(AtomicBool::new(false));
        let synced = Arc::clone(&db);
        let tripped = Arc::clone(&failed);
        let mut watch = LogWatch::new(path);
        let flusher = Flusher::spawn(
            move || {
                sync_log(&synced, &mut watch).inspect_err(|_| tripped.store(true, Ordering::SeqCst))
            },
            fatal,
        )?;
        Ok(Self {
            flusher,
            db,
            failed,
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
        files::refuse_incomplete(scratch)?;
        let memory = RocksMemory::default();
        let cache = Cache::new_lru_cache(memory.block_cache_bytes);
        let tables = Table::ALL.map(|table| {
            ColumnFamilyDescriptor::new(table.name(), table_options(table, &cache, memory))
        });
        let mut options = database_options(memory);
        options.create_if_missing(false);
        let db = DB::open_cf_descriptors_read_only(&options, scratch, tables, false);
        let db = Arc::new(db.map_err(|e| error_from("open", &e))?);
        Ok(Self {
            flusher: Flusher::spawn(|| Ok(()), abort_on_fatal())?,
            db,
            failed: Arc::default(),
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
        wait_for_disk(|| self.db.write(native)).map_err(|e| error_from("write", &e))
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
    files::refuse_short(folder, "sst", table_bytes)?;
    files::refuse_short(folder, "blob", blob_bytes)?;
    db.enable_file_deletions().map_err(failed)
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

/// Syncs the write-ahead log, and updates the marker file if the log has rolled over.
fn sync_log(db: &DB, watch: &mut LogWatch) -> Result<(), StoreError> {
    let io = |reason: String| StoreError::Io {
        action: "sync its log",
        reason,
    };
    let mark = watch
        .look(memtable_version(db)?)
        .map_err(|e| io(e.to_string()))?;
    db.flush_wal(true).map_err(|e| io(e.to_string()))?;
    if let Some(mark) = mark {
        watch.keep(mark).map_err(|e| io(e.to_string()))?;
    }
    Ok(())
}

/// Returns a counter that increases whenever a table switches memtables. The write-ahead log rolls
/// over only on such a switch.
fn memtable_version(db: &DB) -> Result<u64, StoreError> {
    let mut sum = 0_u64;
    for table in Table::ALL {
        let Some(family) = db.cf_handle(table.name()) else {
            continue;
        };
        let version = db.property_int_value_cf(family, "rocksdb.current-super-version-number");
        sum = sum.saturating_add(
            version
                .map_err(|e| error_from("read its version", &e))?
                .unwrap_or(0),
        );
    }
    Ok(sum)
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
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    options.set_track_and_verify_wals_in_manifest(true);
    options.set_paranoid_checks(true);
    options.set_db_write_buffer_size(memory.memtable_bytes.saturating_mul(BUSY_TABLES));
    options.set_max_total_wal_size(
        MAX_WAL_BYTES.max(WAL_BUFFERS.saturating_mul(memory.memtable_bytes as u64)),
    );
    options.set_max_open_files(MAX_OPEN_FILES);
    options.set_max_background_jobs(FLUSHING_THREADS + COMPACTION_THREADS);
    options.set_keep_log_file_num(TEXT_LOGS);
    options.set_max_log_file_size(TEXT_LOG_BYTES);
    options.set_log_level(LogLevel::Warn);
    options.set_stats_dump_period_sec(0);
    options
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

fn open_error(path: &Path, error: &rocksdb::Error) -> StoreError {
    let reason = error.to_string();
    let lowered = reason.to_lowercase();
    if error.kind() == ErrorKind::IOError && lowered.contains("lock") {
        return StoreError::Locked {
            path: path.display().to_string(),
        };
    }
    error_from("open", error)
}

fn error_from(action: &'static str, error: &rocksdb::Error) -> StoreError {
    let reason = error.to_string();
    // RocksDB's C interface reports the subcode of an error only as text.
    let lowered = reason.to_lowercase();
    let is_file_missing = lowered.contains("no such file");
    match error.kind() {
        ErrorKind::Corruption => StoreError::Corrupt { reason },
        ErrorKind::IOError if is_file_missing => StoreError::Corrupt { reason },
        _ => StoreError::Io { action, reason },
    }
}
