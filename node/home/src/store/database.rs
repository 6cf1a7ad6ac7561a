//! Opens and verifies the RocksDB database.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use mesh30k_consensus::storage::recovery::{self, Mark, Tally};
use mesh30k_platform::files::if_present;
use rocksdb::{BlockBasedOptions, DB, DBCompressionType, Options, WriteBatch};
use serde::{Deserialize, Serialize};

use super::error::{Damage, StoreError};

/// The directory of the database, in the data directory.
pub const DIR: &str = "store";
/// The mark file, which holds the number of synced batches. It is beside [`DIR`] and not in it, so
/// that the loss of that whole directory is detected too.
pub const MARK_FILE: &str = "store.synced";
/// The value of the mark during a repair. No database has that many batches, so an interrupted
/// repair is repeated.
pub(crate) const REPAIRING: u64 = u64::MAX;
const EPOCH_KEY: &[u8] = b"\0epoch";
/// A memtable grows to this size in steps of [`ARENA_BLOCK_BYTES`], so an idle store needs little
/// memory.
const MEMTABLE_BYTES: usize = 2 << 20;
const ARENA_BLOCK_BYTES: usize = 64 << 10;
/// Writes wait once this many memtables are full.
const MEMTABLES_MAX: i32 = 4;
/// The free disk space that it takes to flush all memtables.
pub(crate) const ROOM_MIB: u64 = 8;

/// A random number that changes whenever a store may have lost writes: at a repair, and in a
/// backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Epoch(u64);

/// The metadata of an intact database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Description {
    pub(crate) epoch: Epoch,
    pub(crate) batches: u64,
}

/// Whether another process may be using a database.
#[derive(Clone, Copy)]
pub(crate) enum Access {
    Shared,
    Exclusive,
}

pub(crate) fn mark(path: &Path) -> Mark {
    Mark(path.with_file_name(MARK_FILE))
}

pub(crate) fn set_mark(path: &Path, batches: u64) -> Result<(), StoreError> {
    mark(path)
        .set(batches)
        .map_err(|error| StoreError::recovery(path, error))
}

pub(crate) fn options() -> Result<Options, rocksdb::Error> {
    // Preallocation would take megabytes of disk for an empty store. The bindings have no method
    // for this option.
    let mut options = recovery::options().get_options_from_string("allow_fallocate=false")?;
    options.set_write_buffer_size(MEMTABLE_BYTES);
    options.set_arena_block_size(ARENA_BLOCK_BYTES);
    options.set_max_write_buffer_number(MEMTABLES_MAX);
    options.set_compression_type(DBCompressionType::Lz4);

    // Keep all table files open, so that a reader in another process can still read files that a
    // compaction has deleted.
    options.set_max_open_files(-1);
    options.set_max_file_opening_threads(1);
    // One thread flushes and one compacts. All databases of the process share them.
    options.set_max_background_jobs(2);
    options.set_stats_persist_period_sec(0);

    // The node reads most values once, when it starts.
    let mut blocks = BlockBasedOptions::default();
    blocks.disable_cache();
    options.set_block_based_table_factory(&blocks);
    Ok(options)
}

/// Opens or creates the database for writing. Call [`verify`] first, because opening makes RocksDB
/// delete the files that its manifest does not list.
pub(crate) fn open(path: &Path) -> Result<DB, StoreError> {
    options()
        .and_then(|options| DB::open(&options, path))
        .map_err(|error| StoreError::database(path, error))
}

pub(crate) fn open_read_only(path: &Path) -> Result<DB, StoreError> {
    let opened = options().and_then(|options| DB::open_for_read_only(&options, path, false));
    opened.map_err(|error| StoreError::database(path, error))
}

/// Checks the whole database, and returns it opened for reading. Returns `None` if there is none
/// yet.
pub(crate) fn verify(path: &Path, access: Access) -> Result<Option<(DB, Description)>, StoreError> {
    let damaged = |damage| StoreError::damaged(path, damage);
    let failed = |error| StoreError::recovery(path, error);
    // Read the mark before the database. A running node writes them in the opposite order, so the
    // mark is then never ahead of the data.
    let synced = mark(path).read().map_err(failed)?;
    if synced == REPAIRING {
        return Err(damaged(Damage::InterruptedRepair));
    }

    let options = options().map_err(|error| StoreError::database(path, error))?;
    let opened = match access {
        Access::Shared => recovery::verify(path, &options, &[], synced),
        Access::Exclusive => recovery::recover(path, &options, &[], synced),
    };
    let Some(db) = opened.map_err(failed)? else {
        return Ok(None);
    };
    let batches = read_tally(&db)?.last;
    if batches == 0 {
        return Ok(None);
    }

    verify_checksums(&db)?;
    let epoch = db
        .get(EPOCH_KEY)
        .map_err(|error| StoreError::database(path, error))?;
    let epoch = epoch
        .and_then(|bytes| bytes.try_into().ok())
        .ok_or_else(|| damaged(Damage::MissingDescription))?;
    Ok(Some((
        db,
        Description {
            epoch: Epoch(u64::from_le_bytes(epoch)),
            batches,
        },
    )))
}

pub(crate) fn verify_checksums(db: &DB) -> Result<(), StoreError> {
    let mut entries = db.raw_iterator();
    entries.seek_to_first();
    while entries.valid() {
        entries.next();
    }
    entries
        .status()
        .map_err(|error| StoreError::database(db.path(), error))
}

fn read_tally(db: &DB) -> Result<Tally, StoreError> {
    Tally::read(db).map_err(|error| StoreError::recovery(db.path(), error))
}

/// Gives a database a new epoch, and a tally without gaps. The caller then sets the mark.
pub(crate) fn begin_epoch(db: &DB) -> Result<Description, StoreError> {
    let path = db.path();
    let epoch = getrandom::u64()
        .map_err(|error| StoreError::file(path, io::Error::other(error.to_string())))?;

    // Continue the batch numbers instead of restarting them. Otherwise, if all writes of the new
    // epoch were lost, the old tally would still reach the new mark and hide the loss.
    let earlier = match read_tally(db) {
        Err(StoreError::Damaged { .. }) => Tally::default(),
        tally => tally?,
    };
    let batches = earlier.last.saturating_add(1);

    let mut batch = WriteBatch::default();
    batch.put(EPOCH_KEY, epoch.to_le_bytes());
    Tally::reset(&mut batch, batches);
    db.write(batch)
        .and_then(|()| db.flush_wal(true))
        .map_err(|error| StoreError::database(path, error))?;
    Ok(Description {
        epoch: Epoch(epoch),
        batches,
    })
}

/// Returns whether the disk has [`ROOM_MIB`] free.
pub(crate) fn has_room(path: &Path) -> Result<bool, StoreError> {
    let disk = rustix::fs::statvfs(path).map_err(|error| StoreError::file(path, error))?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize) >= ROOM_MIB << 20)
}

/// Lists the regular files of a directory, which need not exist.
pub(crate) fn files(dir: &Path) -> Result<Vec<PathBuf>, StoreError> {
    let unreadable = |error| StoreError::file(dir, error);
    let mut paths = Vec::new();
    for entry in if_present(fs::read_dir(dir))
        .map_err(unreadable)?
        .into_iter()
        .flatten()
    {
        paths.push(entry.map_err(unreadable)?.path());
    }
    paths.retain(|path| path.is_file());
    Ok(paths)
}
