//! Errors of the store.

use std::io;
use std::path::{Path, PathBuf};

use mesh30k_consensus::storage;
use rocksdb::ErrorKind;

/// Why the store cannot be read or written. Each message includes its cause.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("cannot use the store in {}: {error}", path.display())]
    Database {
        path: PathBuf,
        error: rocksdb::Error,
    },
    #[error("cannot use the store in {}: {error}", path.display())]
    Recovery {
        path: PathBuf,
        error: storage::StoreError,
    },
    #[error("cannot use {}: {error}", path.display())]
    File { path: PathBuf, error: io::Error },
    #[error("the store in {} is damaged: {damage}; restart the node with `mesh30k join` to repair it", path.display())]
    Damaged { path: PathBuf, damage: Damage },
    #[error("the store in {} needs a repair, but its disk has less than {needed_mib} MiB free", path.display())]
    NoRoom { path: PathBuf, needed_mib: u64 },
    #[error("the store in {} is open only for reading", path.display())]
    ReadOnly { path: PathBuf },
    /// A log has a gap, or ends too early. Records count from 0.
    #[error("its record {number} is missing from the store")]
    MissingRecord { number: u64 },
    /// A record is intact, but its log cannot have it in this place.
    #[error("its record {number} in the store does not belong in this place")]
    MisplacedRecord { number: u64 },
    #[error("its record {number} in the store cannot be decoded: {error}")]
    UndecodableRecord {
        number: u64,
        error: serde_json::Error,
    },
    #[error("a value in the store cannot be decoded: {0}")]
    Undecodable(serde_json::Error),
    #[error("cannot encode a value for the store: {0}")]
    Unencodable(serde_json::Error),
    /// A new log would replace another.
    #[error("the store already has records with this id")]
    Exists,
}

/// What is wrong with the files of a store.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Damage {
    #[error("{0}")]
    Corruption(String),
    #[error("it has {found} writes instead of {expected}")]
    UnexpectedWrites { found: u64, expected: u64 },
    #[error("its description is missing")]
    MissingDescription,
    #[error("a repair was interrupted")]
    InterruptedRepair,
}

impl StoreError {
    pub(crate) fn database(path: &Path, error: rocksdb::Error) -> Self {
        match error.kind() {
            ErrorKind::Corruption => Self::damaged(path, Damage::Corruption(error.into_string())),
            _ => Self::Database {
                path: path.to_owned(),
                error,
            },
        }
    }

    pub(crate) fn recovery(path: &Path, error: storage::StoreError) -> Self {
        match error {
            storage::StoreError::Corrupt { reason } => {
                Self::damaged(path, Damage::Corruption(reason))
            }
            error => Self::Recovery {
                path: path.to_owned(),
                error,
            },
        }
    }

    pub(crate) fn damaged(path: &Path, damage: Damage) -> Self {
        Self::Damaged {
            path: path.to_owned(),
            damage,
        }
    }

    pub(crate) fn file(path: &Path, error: impl Into<io::Error>) -> Self {
        Self::File {
            path: path.to_owned(),
            error: error.into(),
        }
    }
}
