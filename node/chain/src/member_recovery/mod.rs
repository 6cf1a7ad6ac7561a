//! `mesh30k node recover`: one member takes over a private mesh whose validator majority is lost.
//!
//! The running node does the work, so the command needs no restart and no access to the database. The command and the
//! node exchange two small files in the data directory, which only the node's owner can write:
//!
//! 1. The command calls [`ask`] without a plan. The node waits until the chain has stalled, asks every member for its
//!    last block, and answers with a [`RecoveryPlan`] or a refusal.
//! 2. The user confirms the plan, and the command calls [`ask`] with it. The node repeats the checks, leaves its Raft
//!    group, stores the recovery in one write and starts the next epoch as the only validator.

mod files;
mod plan;
mod service;

pub use files::{AskError, ask};
pub use plan::RecoveryPlan;
pub(crate) use service::{RecoveryOrder, apply, serve};
