//! Conflict service: detects agents that give wrong or inconsistent answers, and quarantines them.
//!
//! [`mesh30k_membership_core::conflict`] holds the sans-IO decision rules. This module adds
//! networking and scheduling. [`start`] starts the service and returns a [`ConflictHandle`], which
//! lists and resolves cases from any node.
//!
//! 1. Every node reports the wrong answers that it sees in events, tasks and heartbeats to the
//!    coordinator.
//! 2. The coordinator verifies each report. It challenges the agent through its host, or
//!    re-executes the task.
//! 3. The coordinator commits the conflict and the finding to the sector's conflict log through
//!    Raft.
//! 4. Every node tracks the set of quarantined agents and passes it to event delivery.
//!
//! The coordinator accepts a challenge answer only with the host's signature. A missing answer is
//! not a conflict. Re-execution is rate limited per reporter. The only reports that it trusts are
//! an operator's checks of a model. It logs an opinion unchecked, because that has no effect.

mod handle;
mod handover;
mod host;
mod log_writer;
mod reporter;
mod service;
mod verifier;
mod wire;

pub use handle::ConflictHandle;
pub use service::start;
pub use wire::{CaseFilter, ConflictError, PAGE_MAX};
