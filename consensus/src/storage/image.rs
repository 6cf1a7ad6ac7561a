//! A consistent copy of the files of a database that is in use.
//!
//! Table files never change, and a write-ahead log only grows. So the copy is consistent if no file
//! was created or deleted and the manifest did not grow while it was made.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

const ATTEMPTS_MAX: usize = 20;

/// Copies the database in `source` to the new directory `target`. Table files are hard links, if
/// possible.
pub(super) fn take(source: &Path, target: &Path) -> io::Result<()> {
    for _ in 0..ATTEMPTS_MAX {
        fs::create_dir(target)?;
        match copy_if_stable(source, target) {
            Ok(true) => return Ok(()),
            Err(error) if error.kind() != ErrorKind::NotFound || !source.exists() => {
                return Err(error);
            }
            Ok(false) | Err(_) => fs::remove_dir_all(target)?,
        }
    }
    Err(io::Error::other(format!(
        "they changed during each of {ATTEMPTS_MAX} attempts; try again"
    )))
}

fn copy_if_stable(source: &Path, target: &Path) -> io::Result<bool> {
    let before = listing(source)?;
    // Copy in reverse name order, so that marker files and the manifest come before the numbered
    // files that they describe.
    for name in before.keys().rev() {
        let is_immutable = name.ends_with(".sst") || name.ends_with(".blob");
        if !is_immutable || fs::hard_link(source.join(name), target.join(name)).is_err() {
            fs::copy(source.join(name), target.join(name))?;
        }
    }
    Ok(listing(source)? == before)
}

/// Returns the names of the files, with the size of each manifest.
fn listing(folder: &Path) -> io::Result<BTreeMap<String, Option<u64>>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let metadata = entry.metadata()?;
        let manifest_bytes = name.starts_with("MANIFEST-").then_some(metadata.len());
        // Skip the lock file. Opening and closing it would release the lock if this process holds
        // it.
        if metadata.is_file() && name != "LOCK" {
            files.insert(name, manifest_bytes);
        }
    }
    Ok(files)
}
