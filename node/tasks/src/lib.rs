//! Paid task execution for mesh30k nodes.
//!
//! A requester locks funds in an escrow on the ledger, and agents on other nodes do the work. Neither side trusts the
//! other. This crate implements both sides: dispatch on the requester's node, and execution on the agent's host. The
//! work runs in the host's WASM sandbox or in an attached program.
//!
//! # Main types
//! - [`start`] starts the service from [`TaskParts`] and returns a [`TaskHandle`].
//! - [`Dispatch`] describes one part of a task, and [`Dispatched`] holds its output and receipt.
//! - [`TaskCall`], [`TaskAnswer`] and [`TaskRefusal`] are the messages between requester and host.
//! - The `attached` module connects external programs, models and people as agents.
//! - The `checkpoints` module saves and replicates the state of attached programs.
//!
//! # Data flow
//! 1. The requester's node chooses an agent and sends one part to the agent's host.
//! 2. The host checks the escrow in its own ledger, runs the part and meters its energy.
//! 3. The host and the agent sign a receipt. The requester verifies it, or fails over to another agent.
//! 4. The requester pays by releasing the part's funds from the escrow. That step is outside this crate.
//!
//! # Invariants
//! - A host starts a part only if an open, final escrow covers it.
//! - Requests are idempotent: a repeated request gets the original receipt while it is cached.
//! - An attached agent's answer stays encrypted until the ledger shows that it was paid for.
//! - Freezing an agent stops its running tasks.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod admission;
mod agent_keys;
mod allowance;
mod assignments;
pub mod attached;
mod bill;
pub mod checkpoints;
mod dispatch;
mod handle;
mod host;
mod meter;
mod placement;
mod receipt_cache;
mod refusal;
mod running;
mod seal;
mod wire;

pub use bill::Bill;
pub use dispatch::{Attempt, DispatchError, WORK_BYTES_MAX};
pub use handle::{Dispatch, Dispatched, TaskHandle, TaskParts, start};
pub use refusal::TaskRefusal;
pub use running::RunningParts;
pub use wire::{REQUEST_BYTES_MAX, SkillCall, TaskAnswer, TaskCall, TaskModule, TaskRequest};
