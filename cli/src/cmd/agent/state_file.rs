//! A temporary file that holds an agent's state during one program run.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use anyhow::{Result, anyhow};
use mesh30k_api::work::STATE_BYTES_MAX;

use crate::files::read_text;

/// Guard for the private temporary directory of the state file. Dropping it removes the directory.
///
/// A dedicated directory lets the program replace the file atomically with a rename.
pub(super) struct StateFile(PathBuf);

impl StateFile {
    pub(super) fn create(state: &str) -> Result<Self> {
        let name = getrandom::u64().map_err(|error| anyhow!("cannot generate a random directory name: {error}"))?;
        let folder = std::env::temp_dir().join(format!("mesh30k-state-{name:016x}"));
        DirBuilder::new().mode(0o700).create(&folder)?;
        let file = Self(folder);
        fs::write(file.path(), state)?;
        Ok(file)
    }

    pub(super) fn path(&self) -> PathBuf {
        self.0.join("state")
    }

    pub(super) fn read(&self) -> Result<String> {
        read_text(&self.path(), STATE_BYTES_MAX as u64)
    }
}

impl Drop for StateFile {
    fn drop(&mut self) {
        // If removal fails, the operating system eventually cleans up its temporary directory.
        let _ = fs::remove_dir_all(&self.0);
    }
}
