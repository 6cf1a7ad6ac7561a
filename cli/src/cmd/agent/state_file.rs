//! An agent's state as a file, for one run of a program.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use anyhow::{Result, anyhow};
use mesh30k_api::work::STATE_BYTES_MAX;

use crate::files::read_text;

/// In a folder of its own that only this user opens, so that the program may also replace it. Gone when dropped.
pub(super) struct StateFile(PathBuf);

impl StateFile {
    pub(super) fn create(state: &str) -> Result<Self> {
        let name = getrandom::u64().map_err(|error| anyhow!("no random name for a folder: {error}"))?;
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
        // What stays is the temporary folder's to clear.
        let _ = fs::remove_dir_all(&self.0);
    }
}
