//! Content-addressed storage and transfer of files and directories.
//!
//! Tasks name their modules, inputs and outputs by BLAKE3 hash. This crate stores that content on
//! disk and moves it between nodes. [`Blobs`] is the handle for both.
//!
//! | module | responsibility |
//! |---|---|
//! | `store` | plain files under a quota, with [`BlobLease`]s, LRU eviction and damage detection |
//! | `ticket` | the signed capability that lets one node read another node's blobs |
//! | `transfer` | verified, resumable downloads from several holders, of only the blocks that no [`LocalCopy`] has |
//! | `replication` | pins, replicas on other nodes, and the records that locate public blobs |
//! | `server` | answers other nodes' requests |
//!
//! # Invariants
//!
//! - **Every blob is stored for an owner**, the node that supplied its bytes. Owners share nothing,
//!   so no node can use or detect another owner's blob by guessing its hash.
//! - **A hash grants nothing.** Every read needs a [`Ticket`] from the owner. A node gives the same
//!   answer to a request without a valid ticket as to a request for a blob that it does not have.
//! - **Revoking a share ends its tickets.** The owner checks its pin at each read, and other holders
//!   ask the owner. Only the replica of a public blob is served without asking.
//! - **A market listing grants no access** until the owner adds it to the blob's pin. Its buyers
//!   then get tickets.
//! - **A blob's content grants no access.** A ticket covers the files that a blob lists only if the
//!   owner declares the blob to be a directory.
//! - **Only verified bytes are written.** The receiver checks each 16 KiB block against the hash
//!   with a Merkle proof. That includes the blocks that it takes from a local copy.
//! - **A sender does not hash a large blob again** that this process has verified, unless its file
//!   has changed or a reader has rejected the range. It then finds its own damage, and rebuilds the
//!   outboard or drops the blob.
//! - **A leased blob is never evicted.**
//! - **A full quota never loses a result.** A result that is waiting for its requester is exempt
//!   from the quota; see [`Blobs::import_result`].
//!
//! `docs/adr/0066-blobs.md` explains these decisions.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod blocking;
mod buffers;
mod error;
mod group_commit;
mod handle;
mod read_answer;
mod replication;
mod server;
mod store;
mod ticket;
mod transfer;
mod wire;

pub use error::BlobError;
pub use group_commit::sync_group;
pub use handle::{BlobInfo, BlobParts, Blobs, STALL_TIMEOUT, Sale};
pub use replication::{PinSettings, shared_stored_pins, unshare_stored_pin};
pub use server::{DeliveryNode, MustRefuse};
pub use store::{
    BlobLease, DistinctLeases, ForeignUsage, LeasedTree, Protection, Retention, TempFile,
    quota_bytes,
};
pub use ticket::Ticket;
pub use transfer::LocalCopy;

#[cfg(test)]
mod tests;
