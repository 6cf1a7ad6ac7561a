//! The error type of all blob operations.

use std::error::Error as _;
use std::io::{self, ErrorKind};

use mesh30k_ledger::types::Hash;
use mesh30k_runtime::private_file::FileError;
use mesh30k_types::blob::TreeError;
use mesh30k_types::failure::Failure;

/// The reason why a blob cannot be stored, read or fetched.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BlobError {
    /// This node does not hold the blob for that owner.
    #[error("this node does not have blob {0}; store it with `mesh30k node blob put`")]
    Missing(Hash),
    /// No blob matches a hash that the user gave.
    #[error("{0}")]
    NotFound(String),
    /// The quota, or the owner's share of it, is used up by blobs that cannot be evicted.
    #[error(
        "no room for {} MiB: the limit is {} MiB, including the blobs that are pinned or in use; \
         raise blobs.quota_mib{}",
        bytes.div_ceil(1 << 20),
        limit_bytes >> 20,
        if bytes > limit_bytes { "" } else { ", or remove some with `mesh30k node blob remove`" }
    )]
    Full { bytes: u64, limit_bytes: u64 },
    /// Storing the blob would leave too little disk space for the ledger.
    #[error(
        "the node's disk is too full to store the blob (see node.disk_resume_mib); free up disk \
         space"
    )]
    DiskFull,
    /// The files of a directory cannot fit on the disk, so none was fetched.
    #[error(
        "the node's disk is too full: the files need {} MiB, but {} MiB are free beside \
         node.disk_resume_mib; free up disk space there, or send fewer files",
        bytes.div_ceil(1 << 20),
        spare_bytes >> 20
    )]
    DiskTooSmall { bytes: u64, spare_bytes: u64 },
    /// Every holder was dropped. Verified ranges stay on disk, so another fetch resumes.
    #[error("cannot fetch blob {}: {reasons}", hash.short())]
    Unavailable { hash: Hash, reasons: String },
    #[error("the ticket does not allow this node to read blob {0}")]
    BadTicket(Hash),
    #[error(
        "blob {0} is in use by a task or a pinned directory; remove it when it is no longer used"
    )]
    InUse(Hash),
    #[error(transparent)]
    Tree(#[from] TreeError),
    /// An argument is invalid.
    #[error("{0}")]
    Invalid(String),
    #[error("the blob store failed: {0}")]
    Io(String),
}

impl From<io::Error> for BlobError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Self::DiskFull,
            _ => Self::Io(error.to_string()),
        }
    }
}

impl From<FileError> for BlobError {
    fn from(error: FileError) -> Self {
        match error.source() {
            Some(source) => Self::Io(format!("{error}: {source}")),
            None => Self::Io(error.to_string()),
        }
    }
}

impl From<BlobError> for Failure {
    fn from(error: BlobError) -> Self {
        Self::internal(error.to_string())
    }
}
