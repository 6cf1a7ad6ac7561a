//! Crash recovery of a RocksDB database. The ledger's database and the node's store both use it.
//!
//! A power loss can leave anything after the last sync of a log. That *torn tail* was never
//! acknowledged, and must be dropped. RocksDB's point-in-time recovery does so, but it cannot tell
//! a torn tail from damage to synced data. Two records show the difference, and neither costs a
//! sync:
//!
//! - The [`Tally`] is part of each batch. It shows how many batches the database has, and whether
//!   one in the middle is missing.
//! - The [`Mark`] is a file with the number of batches that were synced.
//!
//! Opening a database for writing deletes the logs that it could not read, so call [`recover`]
//! first.

mod mark;
mod tally;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rocksdb::{DB, DBRecoveryMode, ErrorKind, LogLevel, Options};

pub use mark::Mark;
pub use tally::Tally;

use crate::storage::StoreError;

/// The smallest unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;
/// Number of RocksDB info log files to keep.
const TEXT_LOGS: usize = 2;
const TEXT_LOG_BYTES: usize = 1 << 20;

/// Returns the options that all databases share. They also apply to the default column family,
/// which holds the tally.
pub fn options() -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    options.set_merge_operator_associative("tally", tally::merge);
    options.set_log_level(LogLevel::Warn);
    options.set_keep_log_file_num(TEXT_LOGS);
    options.set_max_log_file_size(TEXT_LOG_BYTES);
    options.set_stats_dump_period_sec(0);
    options
}

/// Adapts `options` for a read-only open.
///
/// A manifest of format 1a lists its logs. Unless it is told to check that list, RocksDB tries to
/// delete it, and crashes when the database is read-only.
pub fn read_only(options: &Options) -> Options {
    let mut options = options.clone();
    options.set_track_and_verify_wals_in_manifest(true);
    options
}

/// Checks that a database has its column `families`, its first `synced` batches and no gap, without
/// changing a file. Returns its default column family for reading, or `None` if there is no
/// database yet.
///
/// # Errors
/// Returns [`StoreError::Corrupt`] if the database is damaged.
pub fn verify(
    path: &Path,
    options: &Options,
    families: &[&str],
    synced: u64,
) -> Result<Option<DB>, StoreError> {
    // Without this file, RocksDB would create an empty database over the existing one.
    let current = path.join("CURRENT");
    if !current.try_exists().map_err(unreadable)? {
        if synced == 0 && !has_data(path)? {
            return Ok(None);
        }
        return Err(StoreError::Corrupt {
            reason: "the file CURRENT is missing".to_owned(),
        });
    }

    let db = DB::open_for_read_only(&read_only(options), path, false);
    let db = db.map_err(|e| error_from("open", &e))?;
    let batches = Tally::read(&db)?.check(synced)?;
    // A crash may have interrupted the creation of an empty database.
    if batches > 0 && !families.is_empty() {
        refuse_lost_families(path, options, families)?;
    }
    Ok(Some(db))
}

/// Fails if a truncated manifest lacks a column family. RocksDB would create an empty one.
fn refuse_lost_families(
    path: &Path,
    options: &Options,
    families: &[&str],
) -> Result<(), StoreError> {
    let found = DB::list_cf(options, path).map_err(|e| error_from("open", &e))?;
    for name in families {
        if !found.iter().any(|family| family == name) {
            return Err(StoreError::Corrupt {
                reason: format!("column family {name} is missing"),
            });
        }
    }
    Ok(())
}

/// Like [`verify`], but also drops a torn tail of the manifest. The database must not be in use.
///
/// RocksDB accepts a manifest whose last record is truncated, but not one whose last record ends in
/// unwritten (zeroed) sectors. This function therefore truncates the trailing zeros, and restores
/// them if the database is still damaged.
pub fn recover(
    path: &Path,
    options: &Options,
    families: &[&str],
    synced: u64,
) -> Result<Option<DB>, StoreError> {
    let damage = match verify(path, options, families, synced) {
        Err(damage @ StoreError::Corrupt { .. }) => damage,
        verified => return verified,
    };
    let Ok((manifest, content)) = read_manifest(path) else {
        return Err(damage);
    };
    let zeros = content.iter().rev().take_while(|byte| **byte == 0).count();
    let written_bytes = content.len() - zeros;
    if written_bytes.next_multiple_of(SECTOR_BYTES) >= content.len() {
        return Err(damage);
    }

    tracing::info!(manifest = %manifest.display(), zeros, "dropping a torn tail");
    resize(&manifest, written_bytes)?;
    let verified = verify(path, options, families, synced);
    if verified.is_err() {
        resize(&manifest, content.len())?;
    }
    verified
}

/// Completes a sync of the write-ahead log of the database in `path`.
///
/// On macOS, `fsync` leaves data in the drive's cache, and the `rocksdb` crate is compiled without
/// `F_FULLFSYNC`. [`File::sync_all`] uses that call, which flushes the cache for all files. Other
/// systems need nothing.
pub fn flush_drive_cache(path: &Path) -> Result<(), StoreError> {
    if !cfg!(target_vendor = "apple") {
        return Ok(());
    }

    let synced = File::open(path).and_then(|directory| directory.sync_all());
    synced.map_err(|error| StoreError::Io {
        action: "flush the drive's cache",
        reason: error.to_string(),
    })
}

/// Returns whether a directory has a table file or a write-ahead log. It need not exist.
pub fn has_data(path: &Path) -> Result<bool, StoreError> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        entries => entries.map_err(unreadable)?,
    };
    for entry in entries {
        let file = entry.map_err(unreadable)?.path();
        if file
            .extension()
            .is_some_and(|it| it == "sst" || it == "log")
        {
            return Ok(true);
        }
    }
    Ok(false)
}

fn read_manifest(path: &Path) -> io::Result<(PathBuf, Vec<u8>)> {
    let manifest = path.join(fs::read_to_string(path.join("CURRENT"))?.trim_end());
    let content = fs::read(&manifest)?;
    Ok((manifest, content))
}

fn resize(manifest: &Path, bytes: usize) -> Result<(), StoreError> {
    let opened = File::options().write(true).open(manifest);
    let resized = opened.and_then(|file| file.set_len(bytes as u64));
    resized.map_err(|error| StoreError::Io {
        action: "repair its manifest",
        reason: error.to_string(),
    })
}

pub(super) fn unreadable(error: io::Error) -> StoreError {
    StoreError::Io {
        action: "read its files",
        reason: error.to_string(),
    }
}

pub(super) fn error_from(action: &'static str, error: &rocksdb::Error) -> StoreError {
    let reason = error.to_string();
    // RocksDB's C interface reports the subcode of an error only as text, before any path.
    let is_file_missing = reason.starts_with("IO error: No such file or directory");
    match error.kind() {
        ErrorKind::Corruption => StoreError::Corrupt { reason },
        ErrorKind::IOError if is_file_missing => StoreError::Corrupt { reason },
        _ => StoreError::Io { action, reason },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verifies_a_database_whose_manifest_lists_its_logs() {
        let dir = tempfile::tempdir().unwrap();
        let mut tracking = options();
        tracking.create_missing_column_families(true);
        tracking.set_track_and_verify_wals_in_manifest(true);

        // The flush closes and lists a log, which the other family's row keeps alive.
        let db = DB::open_cf(&tracking, dir.path(), ["other"]).unwrap();
        db.put_cf(&db.cf_handle("other").unwrap(), b"a", b"1")
            .unwrap();
        db.put(b"b", b"2").unwrap();
        db.flush().unwrap();
        db.flush_wal(true).unwrap();
        drop(db);

        let db = verify(dir.path(), &options(), &[], 0).unwrap().unwrap();
        assert_eq!(db.get(b"b").unwrap().unwrap(), b"2");
    }
}
