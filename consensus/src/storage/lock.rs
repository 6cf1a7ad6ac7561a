//! An exclusive lock on a database's directory.
//!
//! RocksDB has a lock of its own, but reports a conflict only as text. It also takes that lock after
//! our recovery, which may change files.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::Path;

use crate::storage::StoreError;

/// Holds the lock until it is dropped.
pub(super) struct DirectoryLock(File);

impl DirectoryLock {
    /// Creates the directory if necessary, and locks it without waiting.
    pub(super) fn take(path: &Path) -> Result<Self, StoreError> {
        let failed = |error: io::Error| StoreError::Io {
            action: "open its directory",
            reason: format!("{}: {error}", path.display()),
        };
        fs::create_dir_all(path).map_err(failed)?;
        let directory = File::open(path).map_err(failed)?;

        match directory.try_lock() {
            Ok(()) => Ok(Self(directory)),
            Err(TryLockError::WouldBlock) => Err(StoreError::Locked {
                path: path.display().to_string(),
            }),
            Err(TryLockError::Error(error)) => Err(failed(error)),
        }
    }
}

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        // Closing is not enough: a child process shares the lock until it calls `exec`.
        self.0.unlock().ok();
    }
}
