//! Task scheduling as sans-IO logic.
//!
//! - [`placement`] chooses the agents for the parts of a task from a snapshot of the registry.
//! - [`attached`] is the work queue of an attached agent. A program takes an offer under a lease, renews the lease while
//!   it works, and ends it with a result. Each offer has exactly one outcome.
//!
//! Nothing here reads a clock or performs I/O. `mesh30k-tasks` drives this logic in a node.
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
#![cfg_attr(not(test), deny(clippy::arithmetic_side_effects, clippy::indexing_slicing))]

pub mod attached;
pub mod placement;
