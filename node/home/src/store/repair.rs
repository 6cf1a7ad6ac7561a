//! Turns a damaged database into an intact one with the readable part of its data.

use std::fs;
use std::path::Path;

use mesh30k_consensus::storage::recovery;
use mesh30k_platform::files::{if_present, set_aside};
use mesh30k_runtime::losses;
use rocksdb::{DB, IteratorMode};

use super::database::{self, DIR, Description, REPAIRING, ROOM_MIB};
use super::error::{Damage, StoreError};

/// The subdirectory to which RocksDB's repair moves the files that it has replaced. It
/// overwrites files of the same name there, so each repair sets the directory aside.
const LOST_DIR: &str = "lost";

/// Repairs the store of `data_dir`, records the loss, and begins a new epoch.
pub(crate) fn repair(data_dir: &Path, damage: &Damage) -> Result<(DB, Description), StoreError> {
    let path = data_dir.join(DIR);
    // RocksDB's repair would drop the records that it cannot write.
    if !database::has_room(&path)? {
        return Err(StoreError::NoRoom {
            path,
            needed_mib: ROOM_MIB,
        });
    }

    if !matches!(damage, Damage::InterruptedRepair) {
        set_lost_aside(&path)?;
    }

    // The mark makes the next start repeat a repair that a crash has interrupted.
    database::set_mark(&path, REPAIRING)?;
    let salvaged = salvage(&path)?;
    if salvaged.is_none() {
        move_all_to_lost(&path)?;
    }
    set_lost_aside(&path)?;

    let (db, outcome) = match salvaged {
        Some(db) => (db, "has kept what was readable"),
        None => (database::open(&path)?, "is now empty"),
    };
    let description = database::begin_epoch(&db)?;

    let loss = format!(
        "the store was damaged ({damage}), and {outcome}; tasks, runs, conversations and the \
         spending of tokens may be missing or outdated, so earlier tasks pay no more hosts, and \
         earlier runs are paused"
    );
    losses::record(data_dir, &loss);
    database::set_mark(&path, description.batches)?;
    Ok((db, description))
}

/// Rebuilds the manifest from the table files and the write-ahead logs. Returns `None` if nothing
/// is usable.
fn salvage(path: &Path) -> Result<Option<DB>, StoreError> {
    if !recovery::has_data(path).map_err(|error| StoreError::recovery(path, error))? {
        return Ok(None);
    }

    // RocksDB's repair drops a whole table file if one block is bad. Open a reader first, so that
    // the rest of that file can still be copied afterwards.
    let original = database::open_read_only(path)
        .ok()
        .filter(|db| database::verify_checksums(db).is_err());

    let repaired = database::options().and_then(|options| DB::repair(&options, path));
    let opened = repaired
        .map_err(|error| StoreError::database(path, error))
        .and_then(|()| database::open(path));
    let db = match opened.and_then(|db| database::verify_checksums(&db).map(|()| db)) {
        Ok(db) => db,
        Err(StoreError::Damaged { .. }) => return Ok(None),
        Err(error) => return Err(error),
    };

    if let Some(original) = original {
        copy_readable(&original, &db).map_err(|error| StoreError::database(path, error))?;
    }
    Ok(Some(db))
}

/// Copies the entries before the first bad block and after the last one. An iterator cannot step
/// over such a block.
fn copy_readable(original: &DB, repaired: &DB) -> Result<(), rocksdb::Error> {
    for end in [IteratorMode::Start, IteratorMode::End] {
        for (key, value) in original.iterator(end).map_while(Result::ok) {
            if repaired.get(&key)?.as_deref() != Some(&*value) {
                repaired.put(key, value)?;
            }
        }
    }
    Ok(())
}

/// Moves the database files into [`LOST_DIR`]. The directory itself stays, because it may be a link
/// or a mount point.
fn move_all_to_lost(path: &Path) -> Result<(), StoreError> {
    let lost = path.join(LOST_DIR);
    for file in database::files(path)? {
        let Some(name) = file.file_name() else {
            continue;
        };
        fs::create_dir_all(&lost).map_err(|error| StoreError::file(&lost, error))?;

        // The files that the repair has moved are the originals, so they must not be replaced.
        let target = lost.join(name);
        if_present(set_aside(&target))
            .and_then(|_| fs::rename(&file, &target))
            .map_err(|error| StoreError::file(&file, error))?;
    }
    Ok(())
}

fn set_lost_aside(path: &Path) -> Result<(), StoreError> {
    let lost = path.join(LOST_DIR);
    if_present(set_aside(&lost)).map_err(|error| StoreError::file(&lost, error))?;
    Ok(())
}
