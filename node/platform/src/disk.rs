//! Durability of many files at once, and of large ones.
#![cfg_attr(not(target_os = "linux"), allow(unused_variables))]

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::path::Path;

use crate::control::on_linux;

/// The most files that are synced one by one. Syncing the file system is faster for more, but also
/// waits for the writes of other programs.
pub const SEPARATE_SYNCS_MAX: usize = 256;
/// [`WriteBehind`] starts the disk after this many bytes.
const WRITE_BEHIND_BYTES: usize = 8 << 20;

/// Writes a file that will be synced. The disk works meanwhile, so the sync has little left to do.
#[derive(Debug)]
pub struct WriteBehind<F> {
    file: F,
    unstarted_bytes: usize,
}

impl<F: Borrow<File>> WriteBehind<F> {
    /// Wraps a file, or a reference to one. The caller must still sync it.
    pub const fn new(file: F) -> Self {
        Self {
            file,
            unstarted_bytes: 0,
        }
    }
}

impl<F: Borrow<File>> Write for WriteBehind<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut file: &File = self.file.borrow();
        let written = file.write(bytes)?;
        self.unstarted_bytes += written;
        if self.unstarted_bytes >= WRITE_BEHIND_BYTES {
            self.unstarted_bytes = 0;
            // This is only a hint. The sync reports any real failure.
            let _ = start_writeback(file);
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts to write a file's dirty pages. It does not wait for them, and keeps them in the cache.
#[allow(unsafe_code)]
pub fn start_writeback(file: &File) -> io::Result<()> {
    on_linux!("starting the writeback of a file", {
        use std::os::fd::AsRawFd as _;

        // SAFETY: The descriptor is open, and the call takes no pointer.
        match unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) }
        {
            -1 => Err(io::Error::last_os_error()),
            _ => Ok(()),
        }
    })
}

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
