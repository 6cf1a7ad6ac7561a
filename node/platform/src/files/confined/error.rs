//! Errors of a confined directory.

use std::ffi::OsString;
use std::io;

/// Why an access was refused or has failed. A variant holds the name at fault; the caller adds the
/// whole path.
#[derive(Debug, thiserror::Error)]
pub enum ConfinedError {
    #[error("the path must be relative and not empty, without `.` or `..`")]
    NotBelow,
    #[error("{0:?} is a hidden name")]
    Hidden(OsString),
    #[error("{0:?} is a symbolic link")]
    Symlink(OsString),
    /// A path that was resolved earlier no longer leads straight to its directory.
    #[error("the directory's path now leads through a symbolic link")]
    Redirected,
    /// A named pipe, a socket or a device.
    #[error("{0:?} is not a regular file or a directory")]
    Special(OsString),
    /// See [`ConfinedDir::excluding`](super::ConfinedDir::excluding).
    #[error("{0:?} is an excluded directory")]
    Excluded(OsString),
    #[error("{0:?} is a file, not a directory")]
    NotDirectory(OsString),
    #[error("{0:?} is a directory, not a file")]
    NotFile(OsString),
    #[error("{0:?} exists, and is never overwritten")]
    Exists(OsString),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl ConfinedError {
    /// Returns whether the file or one of its directories does not exist.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Io(error) if error.kind() == io::ErrorKind::NotFound)
    }
}

impl From<ConfinedError> for io::Error {
    fn from(error: ConfinedError) -> Self {
        match error {
            ConfinedError::Io(error) => error,
            refusal => Self::new(io::ErrorKind::InvalidFilename, refusal),
        }
    }
}
