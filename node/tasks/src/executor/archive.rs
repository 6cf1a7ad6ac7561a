//! The output archive of a run, until it is delivered.

use std::fs;

use mesh30k_blobs::{BlobLease, Blobs};
use mesh30k_ledger::types::NodeId;
use mesh30k_tasks_core::order::INLINE_BYTES_MAX;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;

use crate::services::blocking;

/// An output archive. One that can travel inside a message stays in memory.
#[derive(Clone, Debug)]
pub(crate) enum Archive {
    Small(Vec<u8>),
    Large(BlobLease),
}

impl Archive {
    /// Returns the archive with this content. A large one is stored for `owner`.
    pub(crate) async fn of_bytes(
        bytes: Vec<u8>,
        blobs: &Blobs,
        owner: NodeId,
    ) -> Result<Self, Failure> {
        if bytes.len() as u64 <= INLINE_BYTES_MAX {
            return Ok(Self::Small(bytes));
        }
        let blobs = blobs.clone();
        Ok(Self::Large(
            blocking(move || blobs.put(owner, &bytes)).await?,
        ))
    }

    /// Returns the archive in a blob.
    pub(crate) async fn of_blob(lease: BlobLease) -> Result<Self, Failure> {
        if lease.blob().size > INLINE_BYTES_MAX {
            return Ok(Self::Large(lease));
        }
        Ok(Self::Small(blocking(move || fs::read(lease.path())).await?))
    }

    pub(crate) fn size(&self) -> u64 {
        match self {
            Self::Small(bytes) => bytes.len() as u64,
            Self::Large(lease) => lease.blob().size,
        }
    }

    pub(crate) fn blob(&self) -> BlobRef {
        match self {
            Self::Small(bytes) => BlobRef::of(bytes),
            Self::Large(lease) => lease.blob(),
        }
    }
}
