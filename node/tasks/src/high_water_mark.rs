//! A high-water mark: a small file that records how much of a journal has been synced.
//!
//! A truncated journal looks like one whose last write never happened. The mark tells them apart. It is overwritten in
//! place and needs no sync, because an older mark is still a lower bound.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use mesh30k_files::if_present;
use parking_lot::Mutex;

/// The only writer of a mark. All methods block.
#[derive(Debug)]
pub struct HighWaterMark {
    path: PathBuf,
    /// The greatest length that this writer has recorded, or `None` once the mark is removed.
    length: Mutex<Option<u64>>,
}

impl HighWaterMark {
    /// The file name extension of the marks that [`Self::beside`] returns.
    pub const EXTENSION: &'static str = "synced";

    /// Returns the writer of the mark at `path`. The caller chooses the unit of the length.
    #[must_use]
    pub const fn new(path: PathBuf) -> Self {
        Self { path, length: Mutex::new(Some(0)) }
    }

    /// Returns the mark of the file `NAME.journal`. It counts bytes, and is checked before the node starts.
    #[must_use]
    pub fn beside(journal: &Path) -> Self {
        Self::new(journal.with_extension(Self::EXTENSION))
    }

    /// Reads the mark at `path`. Returns `None` if it is missing or incomplete, as it can be after a power loss.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn read(path: &Path) -> io::Result<Option<u64>> {
        let bytes = if_present(fs::read(path))?;
        Ok(bytes.and_then(|bytes| bytes.first_chunk::<8>().copied()).map(u64::from_le_bytes))
    }

    /// Records a length that has been synced. An error is only logged, because the journal's write has succeeded.
    pub fn raise(&self, length: u64) {
        let mut recorded = self.length.lock();
        if recorded.is_none_or(|recorded| recorded >= length) {
            return;
        }
        let opened = File::options().write(true).create(true).truncate(false).mode(0o600).open(&self.path);
        match opened.and_then(|mut file| file.write_all(&length.to_le_bytes())) {
            Ok(()) => *recorded = Some(length),
            Err(error) => {
                let path = self.path.display();
                tracing::warn!(rate_limited = true, %path, %error, "cannot record the length of a journal");
            }
        }
    }

    /// Deletes the mark, and ignores later syncs. Call this before deleting the journal, or that looks lost.
    pub fn remove(&self) {
        *self.length.lock() = None;
        if let Err(error) = if_present(fs::remove_file(&self.path)) {
            tracing::warn!(path = %self.path.display(), %error, "cannot delete the high-water mark of a journal");
        }
    }
}
