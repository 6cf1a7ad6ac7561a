//! A node: the pure parts put together and driven by thin loops.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod agents;
pub mod api;
pub mod archive;
pub mod attached;
pub mod checkpoints;
pub mod conflicts;
pub mod disk;
pub mod duties;
mod gossip;
pub mod heal;
pub mod health;
pub mod join;
pub mod journal;
pub mod mesh;
pub mod node;
pub mod offences;
pub mod probe;
pub mod reachability;
pub mod recovery;
pub mod sectors;
pub mod stopped_node;
pub mod tasks;
