//! Errors of opening, copying and rebuilding the database.

use std::io;
use std::path::PathBuf;

use mesh30k_consensus::finality::SignLogError;
use mesh30k_consensus::raft::LogError;
use mesh30k_consensus::storage::StoreError;
use mesh30k_home::keys::keystore::SealedError;
use mesh30k_ledger::state::StateError;

/// Why the database cannot be opened, copied or rebuilt.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    /// Both the database and the copy of the ledger are unusable. A restart does not help.
    #[error(
        "the database is unusable ({reason}), and so is its copy {copy} ({copy_reason}), so both \
         stay as they are; start the version of mesh30k that last ran this node, or run \
         `mesh30k node restore FILE --dir NEW` with a backup"
    )]
    Lost {
        reason: String,
        copy: PathBuf,
        copy_reason: String,
    },
    #[error("cannot open the node's database")]
    Store(#[from] StoreError),
    #[error("cannot read the ledger state")]
    State(#[from] StateError),
    #[error("cannot read the Raft log")]
    Log(#[from] LogError),
    #[error(transparent)]
    SignLog(#[from] SignLogError),
    #[error("cannot read the copy of the ledger")]
    Unreadable(#[from] SealedError),
    #[error("cannot copy or move the files of the ledger")]
    Io(#[from] io::Error),
}
