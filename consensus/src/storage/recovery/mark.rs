//! The high-water mark: a file with the number of batches that have been synced.
//!
//! It is overwritten in place and needs no sync, because an older mark is still a lower bound. The
//! number is stored twice, so that damage to the mark does not look like damage to the database.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;

use crate::storage::StoreError;

/// The mark of one database, at this path. All methods block.
#[derive(Debug)]
pub struct Mark(pub PathBuf);

impl Mark {
    /// Returns 0 if the file is missing or incomplete, as it can be after a power loss.
    pub fn read(&self) -> Result<u64, StoreError> {
        let bytes = match fs::read(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
            read => read.map_err(|error| self.failed(&error))?,
        };
        match bytes.split_first_chunk::<8>() {
            Some((number, copy)) if copy.starts_with(number) => Ok(u64::from_le_bytes(*number)),
            _ => Ok(0),
        }
    }

    /// Records a completed sync. A failure is only logged, because the batches are durable anyway.
    pub fn raise(&self, batches: u64) {
        if let Err(error) = self.write(batches) {
            let path = self.0.display();
            tracing::warn!(rate_limited = true, %error, %path, "cannot record a sync");
        }
    }

    /// Sets the mark to any value, and syncs it and its directory.
    pub fn set(&self, batches: u64) -> Result<(), StoreError> {
        self.write(batches)
            .and_then(|file| file.sync_all())
            .and_then(|()| File::open(self.0.with_file_name("."))?.sync_all())
            .map_err(|error| self.failed(&error))
    }

    fn write(&self, batches: u64) -> io::Result<File> {
        let mut file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&self.0)?;
        file.write_all(&batches.to_le_bytes().repeat(2))?;
        Ok(file)
    }

    fn failed(&self, error: &io::Error) -> StoreError {
        StoreError::Io {
            action: "use its count of synced writes",
            reason: format!("{}: {error}", self.0.display()),
        }
    }
}
