//! The state that attached programs hand in, and their logs: kept on this node's disk, and sealed on two more nodes.
//!
//! See docs/operating/checkpoints.md.

mod held;
mod own;
mod placement;
mod replicator;
mod schedule;
mod sealed;
mod wire;

pub(crate) use held::Held;
pub use own::Checkpoints;
pub(crate) use replicator::{Repair, Replicator};
pub(crate) use schedule::WaitFor;

/// Where, in a node's folder, the checkpoints of its own agents are,
pub const OWN_FOLDER: &str = "checkpoints/own";
/// and copies that are not known to be the newest: those of other nodes, and its own out of a backup.
pub const HELD_FOLDER: &str = "checkpoints/held";
