//! Agent checkpoints: the saved state and logs of attached programs.
//!
//! Checkpoints let a program resume after a crash, a node restart or the loss of the node's disk.
//! Each one is stored on the agent's host and replicated to two other nodes, called holders.
//!
//! - [`Checkpoints`] stores the checkpoints of this node's agents. A write returns only after it is
//!   on disk.
//! - A background loop replicates changes, verifies the replicas and restores lost checkpoints.
//! - Holders are derived from the ledger alone, so a node that lost its disk knows which nodes to
//!   ask.
//!
//! Checkpoints are encrypted with the host's key. A holder can detect corruption, but cannot read
//! or forge a checkpoint. Versions only increase, and a holder never replaces a replica with an
//! older one.
//!
//! See docs/guides/python.md. ADR 0066 explains why checkpoints are not blobs.

pub(crate) mod encryption;
mod own;
pub(crate) mod placement;
mod replica_store;
pub(crate) mod schedule;
pub(crate) mod wire;

pub use own::Checkpoints;
pub use replica_store::ReplicaStore;
pub use schedule::WaitFor;

/// Directory for the checkpoints of this node's agents, relative to the data directory.
pub const OWN_CHECKPOINT_DIR: &str = "checkpoints/own";
/// Directory for replicas that may be out of date, relative to the data directory.
///
/// It holds other nodes' agent checkpoints, and this node's checkpoints that were restored from a
/// backup.
pub const REPLICA_DIR: &str = "checkpoints/held";
