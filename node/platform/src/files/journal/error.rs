//! Errors of journals.

use std::io;
use std::path::{Path, PathBuf};

use super::RECORD_BYTES_MAX;

/// Why a journal cannot be read or written. Each message names the file and includes its cause.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// The operating system refused an operation.
    #[error("cannot {action} the journal {}: {error}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        error: io::Error,
    },
    /// The first line is not the expected header.
    #[error(
        "the journal {} starts with {found:?} instead of {expected:?}, so it is damaged or from \
         another version of mesh30k; use the version that wrote it, or move the file away and \
         restart the node",
        path.display()
    )]
    OtherFormat {
        path: PathBuf,
        found: String,
        expected: String,
    },
    /// A line is neither intact nor a torn tail. `record` counts from 1, and its line starts at
    /// byte `offset`.
    #[error(
        "record {record} of the journal {} is damaged (at byte {offset}): {damage}; restore the \
         file from a copy or move it away, and restart the node",
        path.display()
    )]
    Damaged {
        path: PathBuf,
        record: u64,
        offset: u64,
        damage: Damage,
    },
    /// A record exceeds [`RECORD_BYTES_MAX`].
    #[error("a record for the journal {} has {bytes} bytes, but the limit is {RECORD_BYTES_MAX}", path.display())]
    TooLarge { path: PathBuf, bytes: usize },
    /// A record has no JSON form.
    #[error("cannot encode a record for the journal {}: {error}", path.display())]
    Unencodable {
        path: PathBuf,
        error: serde_json::Error,
    },
}

/// What is wrong with a record.
#[derive(Debug, thiserror::Error)]
pub enum Damage {
    /// The line does not have the form or the length that it must have.
    #[error("its line is malformed")]
    Malformed,
    /// The record was changed, or does not follow the record before it.
    #[error("its checksum is wrong")]
    Checksum,
    /// The record is intact, but is not of the expected type.
    #[error("it cannot be decoded ({0})")]
    Undecodable(serde_json::Error),
}

impl JournalError {
    /// Returns whether the file does not exist.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Io { error, .. } if error.kind() == io::ErrorKind::NotFound)
    }

    pub(super) fn io(action: &'static str, path: &Path, error: io::Error) -> Self {
        Self::Io {
            action,
            path: path.to_owned(),
            error,
        }
    }
}

/// Keeps the kind of an operating system error. Every other error is invalid data.
impl From<JournalError> for io::Error {
    fn from(error: JournalError) -> Self {
        let kind = if let JournalError::Io { error, .. } = &error {
            error.kind()
        } else {
            io::ErrorKind::InvalidData
        };
        Self::new(kind, error)
    }
}
