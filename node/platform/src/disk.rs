//! Durability of many files at once.
#![cfg_attr(not(target_os = "linux"), allow(unused_variables))]

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;

use crate::control::on_linux;

/// The most files that are synced one by one. Syncing the file system is faster for more, but also
/// waits for the writes of other programs.
pub const SEPARATE_SYNCS_MAX: usize = 256;

/// Waits until `files` and their directories, up to and including `root`, are on disk. The paths
/// start with `root`.
///
/// Skips a file that no longer exists, or whose file system cannot sync it.
pub fn sync_files(root: &Path, files: &[impl AsRef<Path>]) -> io::Result<()> {
    // If syncing the whole file system fails, the error may concern other files. Fall back to
    // syncing each file.
    if files.len() > SEPARATE_SYNCS_MAX && sync_file_system(root).is_ok() {
        return Ok(());
    }
    let with_parents = files.iter().flat_map(|file| file.as_ref().ancestors());
    let paths: BTreeSet<&Path> = with_parents.filter(|path| path.starts_with(root)).collect();
    for path in paths.into_iter().rev() {
        sync_path(path)?;
    }
    Ok(())
}

fn sync_path(path: &Path) -> io::Result<()> {
    File::open(path)
        .and_then(|file| file.sync_all())
        .or_else(|error| match error.kind() {
            ErrorKind::NotFound
            | ErrorKind::NotADirectory
            | ErrorKind::InvalidInput
            | ErrorKind::Unsupported => Ok(()),
            _ => Err(error),
        })
}

/// See `man 2 syncfs`.
fn sync_file_system(path: &Path) -> io::Result<()> {
    on_linux!("syncing a whole file system", {
        Ok(rustix::fs::syncfs(File::open(path)?)?)
    })
}
