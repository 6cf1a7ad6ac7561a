//! Errors of format checks and migrations.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use mesh30k_home::config::datadir::DataDirError;
use mesh30k_home::config::ownership::OwnershipError;

use super::marker::MARKER_PREFIX;

/// Why a data directory or a backup cannot be used or migrated.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    #[error(
        "{path} has data format {found}, but this program supports formats up to {supported}, so \
         nothing was changed; install a newer mesh30k"
    )]
    Newer {
        path: PathBuf,
        found: usize,
        supported: usize,
    },
    #[error(
        "{path} has data format {found}, but this command needs format {supported}; start or \
         restart the node with this version of mesh30k, which migrates the data"
    )]
    Older {
        path: PathBuf,
        found: usize,
        supported: usize,
    },
    #[error("the migration of {path} has not finished; start the node to finish it")]
    Interrupted { path: PathBuf },
    /// A node has run in the directory, but both markers are missing.
    #[error(
        "the data format of {path} is unknown, because its empty files {MARKER_PREFIX}N are \
         missing; if you copied the directory, copy them too. Otherwise restore a backup, or \
         create a new node in another directory"
    )]
    Unversioned { path: PathBuf },
    #[error(
        "the disk is too full to migrate {path}; no data is lost, so free up space and try again"
    )]
    DiskFull { path: PathBuf, source: io::Error },
    /// A step has failed before its commit.
    #[error(
        "cannot migrate {path} ({summary}); it still has data format {found}, which an older \
         mesh30k can run"
    )]
    Step {
        path: PathBuf,
        found: usize,
        summary: &'static str,
        source: io::Error,
    },
    #[error("cannot read or update the data format of {path}")]
    Io { path: PathBuf, source: io::Error },
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Ownership(#[from] OwnershipError),
}

impl FormatError {
    /// Returns whether repeating the command cannot help, so that a service manager should not
    /// restart the node.
    pub fn is_permanent(&self) -> bool {
        match self {
            Self::Newer { .. }
            | Self::Older { .. }
            | Self::Interrupted { .. }
            | Self::Unversioned { .. } => true,
            Self::Step { source, .. } => {
                matches!(
                    source.kind(),
                    ErrorKind::InvalidData | ErrorKind::InvalidInput | ErrorKind::UnexpectedEof
                )
            }
            Self::DiskFull { .. } | Self::Io { .. } | Self::DataDir(_) | Self::Ownership(_) => {
                false
            }
        }
    }
}
