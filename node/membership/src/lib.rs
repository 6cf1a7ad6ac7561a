//! Membership in a running node: joining, heartbeats, sector Raft groups and failure detection.
//!
//! The decision logic is in `mesh30k-membership-core`. This crate adds the sockets, timers and
//! files. Other crates use it through one handle, [`mesh::MeshHandle`].
//!
//! A node first checks its [`reachability`] and registers on the ledger ([`join`]). It then starts
//! [`mesh::MeshService`], which sends heartbeats and runs the Raft groups of the sectors in which
//! the node votes.
//!
//! The modules form layers. Each uses only those listed before it:
//!
//! 1. [`control`]: messages between nodes, and mesh time. [`health`]: the current breakers and
//!    operating mode.
//! 2. [`sectors`]: the Raft groups, and this node's replicas of the registry.
//! 3. [`failure_detector`]: probes of suspected hosts. [`duties`]: the transactions that a node
//!    submits automatically.
//! 4. [`mesh`]: heartbeats, freezes and queries.
//!
//! In a private mesh, [`private`] also admits new members and chooses the validators, and
//! [`tunnel`] carries byte streams between members.
//!
//! Only the ledger decides which nodes vote in a sector. Gossip is never authoritative.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

pub mod control;
pub mod duties;
pub mod event_log;
pub mod failure_detector;
pub mod health;
pub mod join;
pub mod ledger_log;
pub mod mesh;
pub mod mesh_ledger;
pub mod private;
pub mod probe;
pub mod reachability;
pub mod sectors;
pub mod tunnel;
mod validator_key;
