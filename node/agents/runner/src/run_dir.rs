//! The temporary directory of one program run. It holds the agent's state, and may hold a working
//! directory.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow};
use mesh30k_api::work::STATE_BYTES_MAX;

/// Guard for the private temporary directory. Dropping it removes the directory.
///
/// A dedicated directory lets the program replace the state file atomically with a rename.
pub(super) struct RunDir(PathBuf);

impl RunDir {
    pub(super) fn create(state: &str) -> Result<Self> {
        let name = getrandom::u64()
            .map_err(|error| anyhow!("cannot generate a random directory name: {error}"))?;
        let folder = std::env::temp_dir().join(format!("mesh30k-state-{name:016x}"));
        DirBuilder::new().mode(0o700).create(&folder)?;
        let dir = Self(folder);
        fs::write(dir.state_file(), state)?;
        Ok(dir)
    }

    pub(super) fn state_file(&self) -> PathBuf {
        self.0.join("state")
    }

    /// Stores the input of a gated run, and returns the file's path.
    pub(super) fn write_input(&self, input: &[u8]) -> io::Result<PathBuf> {
        let file = self.0.join("input");
        fs::write(&file, input)?;
        Ok(file)
    }

    pub(super) fn read_state(&self) -> Result<String> {
        let path = self.state_file();
        Ok(mesh30k_text::read(&path, STATE_BYTES_MAX as u64)?)
    }

    /// Creates a working directory with a link to each entry of `home`. Relative paths keep working
    /// in it, and new files are private to this run.
    pub(super) fn mirror(&self, home: &Path) -> io::Result<PathBuf> {
        let work_dir = self.0.join("work");
        fs::create_dir(&work_dir)?;
        for entry in fs::read_dir(home)? {
            let entry = entry?;
            symlink(entry.path(), work_dir.join(entry.file_name()))?;
        }
        Ok(work_dir)
    }
}

impl Drop for RunDir {
    fn drop(&mut self) {
        // If removal fails, the operating system eventually cleans up its temporary directory.
        let _ = fs::remove_dir_all(&self.0);
    }
}
