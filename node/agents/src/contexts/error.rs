//! The reasons why a host does not get a context. They are short, because a report shows only one
//! line.

use std::io;

use mesh30k_agents_core::contexts::SizeError;
use mesh30k_arrival_core::event::{Miss, MissReason};
use mesh30k_blobs::BlobError;
use mesh30k_ledger::types::NodeId;
use mesh30k_platform::files::confined::ConfinedError;
use mesh30k_runtime::private_file::FileError;
use mesh30k_types::failure::Failure;
use tokio::task::JoinError;

#[derive(Debug, thiserror::Error)]
pub(super) enum ContextError {
    #[error("the event has no context")]
    NoContext,
    #[error("the host is starting or stopping")]
    NotRunning,
    #[error("T was too soon to fetch and unpack the files; allow more time with --in")]
    TooSlow,
    #[error("node {0} did not send the files: {1}")]
    Sender(NodeId, Failure),
    #[error("the sender has cancelled the switch")]
    Cancelled,
    #[error("the context has a symbolic link; replace it with a copy")]
    Link,
    #[error(
        "unpacking needs {needed_mib} MiB, but the host's disk can spare {spare_mib} MiB; free up \
         space there"
    )]
    DiskFull { needed_mib: u64, spare_mib: u64 },
    #[error(
        "the host would store {value} {unit}; the limit is {limit}; run \
         `agent detach --delete-state` there"
    )]
    Full {
        value: u64,
        limit: u64,
        unit: &'static str,
    },
    #[error(transparent)]
    Size(#[from] SizeError),
    #[error(transparent)]
    Blob(#[from] BlobError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error("cannot unpack the context: {0}")]
    Unpack(#[from] ConfinedError),
    #[error("cannot store the context: {0}")]
    Io(#[from] io::Error),
    #[error("storing the context was interrupted: {0}")]
    Interrupted(#[from] JoinError),
}

impl From<ContextError> for Miss {
    fn from(error: ContextError) -> Self {
        Self::new(MissReason::ContextUnavailable, error.to_string())
    }
}
