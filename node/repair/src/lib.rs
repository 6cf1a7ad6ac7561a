//! Repair of a running mesh: conflict resolution and `mesh30k doctor --fix`.
//!
//! Both features act on membership, events and tasks at once, so this crate depends on the crates
//! for all three.
//!
//! - [`conflicts`] runs automatically. Nodes report agents that give wrong or inconsistent answers.
//!   The sector's coordinator checks each report itself and records the result in the sector's Raft
//!   log, which may quarantine the agent.
//! - [`heal`] runs on an operator's command. It probes the hosts in a scope, restores agent
//!   checkpoints, restarts programs, and lists the problems that an operator must fix.
//!
//! Neither feature trusts a report from another node, and neither grants a lease. Concurrent
//! repairs, even on both sides of a network partition, therefore cannot create a duplicate cluster
//! lead or agent process.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

pub mod conflicts;
pub mod heal;
