//! Durability of many files at once.
#![cfg_attr(not(target_os = "linux"), allow(unused_variables))]

use std::io;
use std::path::Path;

use crate::control::on_linux;

/// Waits until all files of the file system that holds `path` are on disk; see `man 2 syncfs`.
///
/// # Errors
/// Fails on other systems, or if the disk does. The error may concern any file of the file system.
pub fn sync_file_system(path: &Path) -> io::Result<()> {
    on_linux!("syncing a whole file system", { Ok(rustix::fs::syncfs(std::fs::File::open(path)?)?) })
}
