//! The directory for a benchmark's files.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

/// A directory that is deleted on drop, unless the user chose it.
pub(crate) struct Folder {
    pub(crate) path: PathBuf,
    stays: bool,
}

impl Folder {
    /// Uses `wanted` if given, or else a temporary directory.
    pub(crate) fn of(wanted: Option<&Path>) -> Result<Self> {
        let own = std::env::temp_dir().join(format!("mesh30k-bench-{}", std::process::id()));
        let path = wanted.unwrap_or(&own);
        // Use an absolute path. The nodes read it from their configuration and may have a different
        // working directory.
        let path = std::path::absolute(path)
            .with_context(|| format!("cannot resolve the path {}", path.display()))?;
        Ok(Self {
            path,
            stays: wanted.is_some(),
        })
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        if !self.stays
            && let Err(error) = std::fs::remove_dir_all(&self.path)
        {
            let _ = writeln!(
                std::io::stderr(),
                "could not remove {}: {error}",
                self.path.display()
            );
        }
    }
}
