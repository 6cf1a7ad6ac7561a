//! Temporary files that become blobs.

use std::path::{Path, PathBuf};

/// A unique path on the store's file system. The file at this path, if any, is removed on drop and
/// at startup.
#[derive(Debug)]
pub struct TempFile(pub(super) PathBuf);

impl TempFile {
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        // Usually the file has been moved into the store.
        let _ = std::fs::remove_file(&self.0);
    }
}
