//! Membership and failure detection as sans-IO state machines.
//!
//! The ledger records which agents exist. This crate tracks which of them are alive, how fast they
//! are, and which node leads each cluster. Each sector replicates that state in its own Raft group.
//!
//! A host signs one [`heartbeat`] batch for all its agents. The sector's coordinator appends the
//! batches to the Raft log, and every voter applies them to its [`registry`]. The other modules
//! build on those two:
//!
//! - [`lead`]: the replicated state of a sector, and the leases and [`fencing`] tokens of cluster
//!   leads.
//! - [`impedance`] and [`reliability`]: how an agent's latency and success rate are scored.
//! - [`health`]: the accrual failure detector, circuit breakers and the operating mode.
//! - [`conflict`]: the log of contradictory results, and the rules that quarantine an agent.
//! - [`freeze`]: the scopes that operators have frozen.
//! - [`seating`]: which members of a private mesh are its validators.
//! - [`eviction`]: when an absent temporary member is removed.
//! - [`sli`]: service-level indicators and their objectives.
//! - [`tuning`]: canary measurements, and parameter changes suggested when an indicator worsens.
//!
//! A host's signature stays on its batch from end to end, so no coordinator can invent a report.
//! Nothing here performs I/O; `mesh30k-membership` drives these state machines in a node.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::panic,
        clippy::arithmetic_side_effects,
        clippy::indexing_slicing
    )
)]
#![cfg_attr(
    not(test),
    deny(clippy::arithmetic_side_effects, clippy::indexing_slicing)
)]

pub mod agent_state;
pub mod conflict;
pub mod eviction;
pub mod fencing;
pub mod freeze;
pub mod health;
pub mod heartbeat;
pub mod impedance;
pub mod lead;
pub mod registry;
pub mod reliability;
pub mod seating;
pub mod sli;
#[doc(hidden)]
pub mod test_support;
mod token_bucket;
pub mod tuning;
mod varint;
pub mod work;
