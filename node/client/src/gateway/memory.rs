//! Keeps what a light client has verified in a file, which concurrent commands share.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use mesh30k_platform::files::{Access, if_present, replace};

use super::trust::Verified;
use crate::ClientError;

pub(super) struct Memory {
    file: PathBuf,
    lock: PathBuf,
}

impl Memory {
    pub(super) fn in_dir(dir: &Path) -> Self {
        Self {
            file: dir.join("verified.json"),
            lock: dir.join("verified.lock"),
        }
    }

    pub(super) fn read(&self) -> Result<Verified, ClientError> {
        self.load().map_err(|error| self.failure(&error))
    }

    /// Runs `change` under a lock, so that no command undoes the progress of another. Saves the
    /// state whatever `change` returns.
    pub(super) fn update<T>(
        &self,
        change: impl FnOnce(&mut Verified) -> T,
    ) -> Result<T, ClientError> {
        self.change_locked(change)
            .map_err(|error| self.failure(&error))
    }

    fn change_locked<T>(&self, change: impl FnOnce(&mut Verified) -> T) -> io::Result<T> {
        let lock = File::create(&self.lock)?;
        lock.lock()?;

        let before = self.load()?;
        let mut verified = before.clone();
        let result = change(&mut verified);
        if verified != before {
            replace(&self.file, &serde_json::to_vec(&verified)?, Access::Owner)?;
        }
        Ok(result)
    }

    fn load(&self) -> io::Result<Verified> {
        let Some(bytes) = if_present(fs::read(&self.file))? else {
            return Ok(Verified::default());
        };
        serde_json::from_slice(&bytes).map_err(|error| {
            io::Error::other(format!(
                "it is damaged ({error}); delete it to verify the chain again from the genesis"
            ))
        })
    }

    fn failure(&self, error: &io::Error) -> ClientError {
        ClientError::File {
            path: self.file.clone(),
            reason: error.to_string(),
        }
    }
}
