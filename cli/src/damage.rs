//! Finds, repairs and reports damaged files before a node starts.
//!
//! Small files have spare copies. Journals have none, and a truncated one looks like the result of a crash. So a node
//! that stops cleanly leaves an inventory of their sizes, and the next start names each one that has shrunk.
//! After a crash, runs check their own marks.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context as _, Result};
use mesh30k_config::datadir::{self, DataDirError};
use mesh30k_files::journal::OUTDATED_MARKER;
use mesh30k_files::{Access, TEMPORARY_SUFFIX, if_present, spare};
use mesh30k_node::data_format::{self, State};
use mesh30k_runtime::{losses, shared_tick};
use mesh30k_store::Store;
use mesh30k_tasks::HighWaterMark;

use crate::claim::{self, Claim};
use crate::node_dir::NodeDir;
use crate::output::note;

const LOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const INVENTORY_FILE: &str = "spare.d/inventory.json";
const RUNS_DIR: &str = "plans/runs";
/// The directories that the inventory covers.
const INVENTORIED: [&str; 1] = [RUNS_DIR];

/// File sizes in bytes, by path in the data directory.
type Inventory = BTreeMap<PathBuf, u64>;

/// Repairs and migrates a stopped node of this machine, so that it can start. Leaves any other directory alone.
pub(crate) fn repair(folder: &NodeDir) -> Result<()> {
    let is_foreign = Claim::of(folder).is_ok() && claim::check(folder).is_err();
    let dir = folder.path();
    // Newer data would look damaged, so it is refused first.
    if is_foreign || (data_format::inspect(dir)? == State::Current && !folder.has_spare_copies()) {
        return Ok(());
    }
    let lock = match datadir::lock(dir) {
        Err(DataDirError::InUse { .. }) => return Ok(()),
        lock => lock?,
    };
    let state = data_format::inspect(dir)?;
    // A migration needs intact files. Once it has begun, they must not be compared with their old copies.
    if state != State::Interrupted && folder.has_spare_copies() {
        repair_files(dir)?;
    }
    // Otherwise the node repairs its store when it starts.
    if matches!(state, State::Older { .. }) {
        drop(Store::open(dir)?);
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
        note(format_args!("Warning: cannot delete the temporary files in {}: {error}", dir.display()));
    }
    check_inventory(dir).with_context(|| format!("checking the journals in {}", dir.display()))
}

/// Restores the lock file of the running node whenever it is deleted or emptied. Without it, other commands take the
/// node for stopped, and would repair its files or restore it a second time.
pub(crate) async fn keep_locked(dir: &Path) -> Infallible {
    let mut held = None;
    let mut has_failed = false;
    loop {
        shared_tick::sleep(LOCK_CHECK_INTERVAL).await;
        let outcome = restore_lock(dir, &mut held);
        if !has_failed && let Err(error) = &outcome {
            note(format_args!("Warning: other commands may take this node for stopped: {error:#}"));
        }
        has_failed = outcome.is_err();
    }
}

fn restore_lock(dir: &Path, held: &mut Option<File>) -> Result<()> {
    if datadir::holder(dir).is_some() {
        return Ok(());
    }
    match datadir::lock(dir) {
        // This process still has the lock, but the file has lost the PID.
        Err(DataDirError::InUse { pid: None, .. }) => fs::write(dir.join("lock"), format!("{}\n", std::process::id()))?,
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
            if_present(if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) })?;
        }
    }
    Ok(())
}

/// Records the sizes of the journals of a node that has just stopped.
pub(crate) fn write_inventory(dir: &Path) -> io::Result<()> {
    let mut inventory = Inventory::new();
    let mut pending = Vec::from(INVENTORIED.map(PathBuf::from));
    while let Some(folder) = pending.pop() {
        for entry in if_present(fs::read_dir(dir.join(&folder)))?.into_iter().flatten() {
            let entry = entry?;
            let name = folder.join(entry.file_name());
            let metadata = entry.metadata()?;
            if metadata.is_dir() {
                pending.push(name);
            } else if !is_mark(&name) && !name.to_string_lossy().ends_with(TEMPORARY_SUFFIX) {
                inventory.insert(name, metadata.len());
            }
        }
    }
    mesh30k_files::replace(&dir.join(INVENTORY_FILE), &serde_json::to_vec(&inventory)?, Access::Owner)
}

fn is_mark(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == HighWaterMark::EXTENSION)
}

/// Reports the files that have shrunk, and deletes the inventory, which a running node makes obsolete.
fn check_inventory(dir: &Path) -> io::Result<()> {
    let path = dir.join(INVENTORY_FILE);
    let mut inventory = Inventory::new();
    match if_present(fs::read(&path))?.map(|bytes| serde_json::from_slice::<Inventory>(&bytes)) {
        Some(Ok(sizes)) => inventory = sizes,
        Some(Err(_)) => note(format_args!("Warning: {} is damaged, so some sizes were not checked.", path.display())),
        None => {}
    }
    for (name, old_bytes) in inventory {
        let found_bytes = if_present(fs::metadata(dir.join(&name)))?.map_or(0, |found| found.len());
        if found_bytes >= old_bytes {
            continue;
        }
        let lost_bytes = old_bytes - found_bytes;
        let loss = format!("{} lost {lost_bytes} of its {old_bytes} bytes", name.display());
        note(format_args!("Warning: {loss}."));
        losses::record(dir, &loss);
        if name.starts_with(RUNS_DIR) {
            if_present(mesh30k_files::replace(&dir.join(name).with_file_name(OUTDATED_MARKER), &[], Access::Owner))?;
        }
    }
    if_present(fs::remove_file(path)).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_journal_is_reported_and_marks_its_run() {
        let dir = tempfile::tempdir().unwrap();
        let run = dir.path().join("plans/runs/1");
        fs::create_dir_all(&run).unwrap();
        fs::write(run.join("journal"), "a\nb\n").unwrap();
        fs::create_dir(dir.path().join(spare::DIR)).unwrap();
        for (content, is_lost) in [("a\nb\n", false), ("a\n", true)] {
            write_inventory(dir.path()).unwrap();
            fs::write(run.join("journal"), content).unwrap();
            check_inventory(dir.path()).unwrap();
            assert_eq!(losses::warning(dir.path()).is_some(), is_lost);
            assert_eq!(run.join(OUTDATED_MARKER).exists(), is_lost);
        }
    }

    #[test]
    fn deleted_or_emptied_lock_file_is_restored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let _original = datadir::lock(dir.path()).unwrap();
        let mut held = None;
        for is_deleted in [false, true] {
            let damaged = if is_deleted { fs::remove_file(&path) } else { fs::write(&path, "") };
            damaged.unwrap();
            restore_lock(dir.path(), &mut held).unwrap();
            assert_eq!(datadir::holder(dir.path()), Some(std::process::id()));
        }
    }
}
