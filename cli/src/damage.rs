//! Finds, repairs and reports damaged files before a node starts.
//!
//! Small files have spare copies. The store and the ledger's database check themselves when they
//! are opened.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use anyhow::{Error, Result, anyhow};
use mesh30k_home::config::datadir::{self, DataDirError, DirLock};
use mesh30k_node::data_format::{self, State};
use mesh30k_platform::files::{TEMPORARY_SUFFIX, if_present, spare};
use mesh30k_runtime::shared_tick;

use crate::claim::{self, Claim};
use crate::node_dir::NodeDir;
use crate::output::note;

const LOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Repairs and migrates a stopped node of this machine, so that it can start. Leaves any other
/// directory alone.
pub(crate) fn repair(folder: &NodeDir) -> Result<()> {
    let is_foreign = Claim::of(folder).is_ok() && claim::check(folder).is_err();
    let dir = folder.path();
    // `inspect` refuses a newer data format. It must come first, because a repair would take such
    // data for damage.
    if is_foreign || (data_format::inspect(dir)? == State::Current && !folder.has_spare_copies()) {
        return Ok(());
    }

    let lock = match datadir::lock(dir) {
        Err(DataDirError::InUse { .. }) => return Ok(()),
        lock => lock?,
    };
    let state = data_format::inspect(dir)?;
    data_format::recognise(dir)?;

    // Repair the files before a migration, which needs them intact. Skip this if a migration was
    // interrupted, because the spare copies may still have the old format.
    if state != State::Interrupted && folder.has_spare_copies() {
        repair_files(dir)?;
    }

    if state != State::Current {
        data_format::migrate(dir, &lock, &|step| note(format_args!("{step}")))?;
    }
    Ok(())
}

fn repair_files(dir: &Path) -> Result<()> {
    for repair in spare::repair(dir)? {
        note(format_args!("Warning: {repair}."));
    }
    if let Err(error) = remove_leftovers(&dir.join(spare::DIR)) {
        note(format_args!(
            "Warning: cannot delete the temporary files in {}: {error}",
            dir.display()
        ));
    }
    Ok(())
}

/// Restores the lock file of the running node whenever it is deleted or emptied. Without it, other
/// commands take the node for stopped, and would repair its files or restore it a second time.
///
/// Completes if the whole directory is gone. The node could otherwise go on acknowledging writes to
/// deleted files.
pub(crate) async fn keep_locked(dir: &Path) -> Error {
    let mut held = None;
    let mut has_failed = false;
    loop {
        shared_tick::sleep(LOCK_CHECK_INTERVAL).await;
        if datadir::lacks_node(dir) {
            return anyhow!(
                "the node has stopped, because {} was moved or deleted; run \
                 `mesh30k join --dir NEW`, or `mesh30k node restore BACKUP --dir NEW`",
                dir.display()
            );
        }

        let outcome = restore_lock(dir, &mut held);
        if !has_failed && let Err(error) = &outcome {
            note(format_args!(
                "Warning: other commands may take this node for stopped: {error:#}"
            ));
        }
        has_failed = outcome.is_err();
    }
}

fn restore_lock(dir: &Path, held: &mut Option<DirLock>) -> Result<()> {
    if datadir::holder(dir).is_some() {
        return Ok(());
    }
    match datadir::lock(dir) {
        // This process still has the lock, but the file has lost the PID.
        Err(DataDirError::InUse { pid: None, .. }) => {
            fs::write(dir.join("lock"), format!("{}\n", std::process::id()))?
        }
        lock => *held = Some(lock?),
    }
    Ok(())
}

/// Deletes what interrupted backups and copies have left.
fn remove_leftovers(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.ends_with(TEMPORARY_SUFFIX) {
            let path = entry.path();
            if_present(if path.is_dir() {
                fs::remove_dir_all(path)
            } else {
                fs::remove_file(path)
            })?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_or_emptied_lock_file_is_restored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let _original = datadir::lock(dir.path()).unwrap();
        let mut held = None;
        for is_deleted in [false, true] {
            let damaged = if is_deleted {
                fs::remove_file(&path)
            } else {
                fs::write(&path, "")
            };
            damaged.unwrap();
            restore_lock(dir.path(), &mut held).unwrap();
            assert_eq!(datadir::holder(dir.path()), Some(std::process::id()));
        }
    }
}
