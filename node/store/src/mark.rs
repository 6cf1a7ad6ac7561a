//! The high-water mark: a file with the number of batches that have been synced.
//!
//! It is outside the database's directory, so that it also shows the loss of that directory. It is
//! overwritten in place and needs no sync, because an older mark is still a lower bound.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use mesh30k_files::if_present;

use crate::error::StoreError;

/// The name of the store's high-water mark, in the data directory.
pub const MARK_FILE: &str = "store.synced";
/// The value of the mark during a repair. No database has that many batches, so an interrupted
/// repair is repeated.
pub(crate) const REPAIRING: u64 = u64::MAX;

/// The mark of one store. All methods block.
#[derive(Debug)]
pub(crate) struct Mark(PathBuf);

impl Mark {
    pub(crate) fn beside(database: &Path) -> Self {
        Self(database.with_file_name(MARK_FILE))
    }

    /// Returns 0 if the file is missing or incomplete, as it can be after a power loss.
    pub(crate) fn read(&self) -> Result<u64, StoreError> {
        let bytes =
            if_present(fs::read(&self.0)).map_err(|error| StoreError::file(&self.0, error))?;
        Ok(bytes
            .and_then(|bytes| bytes.first_chunk().copied())
            .map_or(0, u64::from_le_bytes))
    }

    pub(crate) fn write(&self, batches: u64) -> Result<(), StoreError> {
        let opened = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&self.0);
        let written = opened.and_then(|mut file| file.write_all(&batches.to_le_bytes()));
        written.map_err(|error| StoreError::file(&self.0, error))
    }

    /// Like [`Self::write`], but survives a power loss, and syncs the data directory too.
    pub(crate) fn write_durably(&self, batches: u64) -> Result<(), StoreError> {
        self.write(batches)?;
        for path in [self.0.clone(), self.0.with_file_name(".")] {
            File::open(&path)
                .and_then(|file| file.sync_all())
                .map_err(|error| StoreError::file(&path, error))?;
        }
        Ok(())
    }
}
