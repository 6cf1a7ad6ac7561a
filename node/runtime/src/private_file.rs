//! Small JSON files that only the node's owner may read, written atomically.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use mesh30k_consensus::storage::blocking::wait_for_disk;
use mesh30k_platform::files::{Access, set_aside};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// An error from reading or writing an agent, token or agent checkpoint file.
#[derive(Debug, thiserror::Error)]
#[error("{path} cannot be {action}")]
pub struct FileError {
    path: PathBuf,
    action: &'static str,
    #[source]
    source: io::Error,
}

impl FileError {
    /// Creates the error for a failed read of `path`.
    pub fn unreadable(path: &Path, source: io::Error) -> Self {
        Self {
            path: path.to_owned(),
            action: "read (fix or remove it)",
            source,
        }
    }

    /// Creates the error for a failed write to `path`.
    pub fn unwritten(path: &Path, source: io::Error) -> Self {
        Self {
            path: path.to_owned(),
            action: "written",
            source,
        }
    }
}

/// Loads a JSON file, or returns the default value if the file does not exist.
pub fn load<T: DeserializeOwned + Default>(path: &Path) -> Result<T, FileError> {
    let read = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        bytes => bytes.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)),
    };
    read.map_err(|source| FileError::unreadable(path, source))
}

/// Like [`load`], for a caller that starts again with an empty value after an error. An unreadable
/// file is set aside, so that the next [`save`] does not destroy it.
pub fn load_or_move_aside<T: DeserializeOwned + Default>(path: &Path) -> Result<T, FileError> {
    load(path).map_err(|error| match set_aside(path) {
        Ok(_) => FileError {
            action: "read (it now has the suffix .damaged)",
            ..error
        },
        Err(_) => error,
    })
}

/// Writes `value` as JSON with [`replace`].
pub fn save(path: &Path, value: &impl Serialize) -> Result<(), FileError> {
    replace(
        path,
        &serde_json::to_vec_pretty(value)
            .map_err(|error| FileError::unwritten(path, error.into()))?,
    )
}

/// Replaces a file atomically and durably. After a crash the file has either the old or the new
/// content.
pub fn replace(path: &Path, bytes: &[u8]) -> Result<(), FileError> {
    let written = wait_for_disk(|| {
        fs::create_dir_all(path.parent().unwrap_or(path))?;
        mesh30k_platform::files::replace(path, bytes, Access::Owner)
    });
    written.map_err(|source| FileError::unwritten(path, source))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_file_survives_the_next_save_and_later_damage() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("history.json");
        fs::write(&path, "[1, 2").unwrap();
        assert!(load_or_move_aside::<Vec<u8>>(&path).is_err());
        save(&path, &[3]).unwrap();
        assert_eq!(load_or_move_aside::<Vec<u8>>(&path).unwrap(), [3]);

        fs::write(&path, "[3").unwrap();
        assert!(load_or_move_aside::<Vec<u8>>(&path).is_err());
        let kept = ["history.json.damaged", "history.json.2.damaged"]
            .map(|name| fs::read_to_string(dir.path().join(name)).unwrap());
        assert_eq!(kept, ["[1, 2", "[3"]);
    }
}
