//! The private file that holds the values of a task's secrets while the task is open.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use mesh30k_ledger::types::Hash;
use mesh30k_platform::files::{DAMAGED_SUFFIX, if_present, set_aside};
use mesh30k_runtime::private_file::{self, FileError};
use mesh30k_tasks_core::spec::secrets::Secrets;
use mesh30k_types::failure::Failure;

/// The directory of these files. They are not in the store, which keeps deleted values for a while.
const DIR: &str = "secrets";

/// The location of one task's secrets. All its operations block.
#[derive(Clone)]
pub(crate) struct SecretFile(PathBuf);

impl SecretFile {
    pub(crate) fn new(tasks_dir: &Path, task: Hash) -> Self {
        Self(tasks_dir.join(DIR).join(task.to_string()))
    }

    /// Stores the secrets with a new salt, unless there are none.
    pub(crate) fn write(&self, secrets: Secrets) -> Result<(), FileError> {
        if secrets.is_empty() {
            return Ok(());
        }
        let mut salt = Hash::ZERO;
        getrandom::fill(&mut salt.0)
            .map_err(|error| FileError::unwritten(&self.0, io::Error::other(error.to_string())))?;
        private_file::save(&self.0, &secrets.salted(salt))
    }

    pub(crate) fn read(&self) -> Result<Secrets, Failure> {
        // The parser's own message could quote a value.
        let parse = |bytes: Vec<u8>| {
            serde_json::from_slice(&bytes).map_err(|_| ErrorKind::InvalidData.into())
        };
        fs::read(&self.0).and_then(parse).map_err(|error| {
            Failure::internal(format!(
                "cannot read the task's secrets from {}: {error}; export them, and use \
                 `mesh30k task retry`",
                self.0.display()
            ))
        })
    }

    pub(crate) fn remove(&self) {
        if let Err(error) = fs::remove_file(&self.0)
            && error.kind() != ErrorKind::NotFound
        {
            tracing::error!(path = %self.0.display(), %error, "cannot delete a task's secrets until the next start");
        }
    }

    /// Removes what a crash has left behind: everything but the files of the `open` tasks. The
    /// files of `damaged` tasks are set aside, because those tasks may not have ended.
    pub(crate) fn sweep(
        tasks_dir: &Path,
        open: impl Iterator<Item = Hash>,
        damaged: impl Iterator<Item = Hash>,
    ) -> Result<(), FileError> {
        for task in damaged {
            let Self(path) = Self::new(tasks_dir, task);
            if_present(set_aside(&path)).map_err(|error| FileError::unwritten(&path, error))?;
        }

        let dir = tasks_dir.join(DIR);
        let unreadable = |error| FileError::unreadable(&dir, error);
        let entries = match fs::read_dir(&dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            entries => entries.map_err(unreadable)?,
        };

        let needed: BTreeSet<_> = open.map(|task| Self::new(tasks_dir, task).0).collect();
        for entry in entries {
            let path = entry.map_err(unreadable)?.path();
            if !needed.contains(&path) && !path.to_string_lossy().ends_with(DAMAGED_SUFFIX) {
                Self(path).remove();
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::iter::{empty, once};
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    fn secrets() -> Secrets {
        Secrets::from_iter([("KEY".to_owned(), "hunter2".to_owned())])
    }

    #[test]
    fn secrets_of_a_damaged_task_are_set_aside() {
        let dir = tempfile::tempdir().unwrap();
        let file = SecretFile::new(dir.path(), Hash::ZERO);
        file.write(secrets()).unwrap();
        let written = fs::read(&file.0).unwrap();

        for _ in 0..2 {
            SecretFile::sweep(dir.path(), empty(), once(Hash::ZERO)).unwrap();
        }
        let kept = fs::read(file.0.with_extension("damaged")).unwrap();
        assert_eq!(kept, written);
    }

    #[test]
    fn only_the_secrets_of_open_tasks_survive_a_crash() {
        let dir = tempfile::tempdir().unwrap();
        let [open, ended] =
            [Hash::ZERO, Hash::of(b"ended")].map(|task| SecretFile::new(dir.path(), task));
        for file in [&open, &ended] {
            file.write(secrets()).unwrap();
        }
        SecretFile::sweep(dir.path(), once(Hash::ZERO), empty()).unwrap();
        assert!(open.read().is_ok() && !ended.0.exists());
        assert_eq!(open.0.metadata().unwrap().mode() & 0o777, 0o600);
        fs::write(&open.0, r#""hunter2""#).unwrap();
        assert!(!open.read().unwrap_err().detail.contains("hunter2"));
    }
}
