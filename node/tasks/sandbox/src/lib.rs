//! A metered WebAssembly sandbox for untrusted code.
//!
//! Hosts run tasks submitted by other users, so each task must be isolated, bounded and verifiable. The running module
//! (the guest) can access only its input, its own memory and the [`HostFunction`]s that it was granted. There is no
//! WASI.
//!
//! - [`TaskEngine`] is the sandbox interface, and [`WasmiEngine`] implements it. Its calls block.
//! - [`Runner`] is the async front end. It runs each [`Job`] on a blocking thread, limits concurrency, queues by
//!   priority, and rejects jobs when the queue is full.
//! - [`Limits`] bounds a task's fuel, memory, wall time and output size. [`Cancel`] stops a task early.
//! - A task ends with an [`Execution`] or an [`ExecutionError`].
//! - [`energy`] measures or estimates the energy that a task used.
//!
//! Cost is measured in fuel, where one unit is about one instruction. For a given engine version, a task's output and
//! fuel are the same on every machine, so another host can re-execute the task and compare the results.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod aggregate;
mod cache;
pub mod energy;
mod engine;
mod error;
mod host;
mod limits;
mod meter;
mod outcome;
mod queue;
mod runner;
mod wasmi_engine;

pub use aggregate::{AggregateError, Authority, CarbonAggregate};
pub use engine::{Cancel, Request, TaskEngine};
pub use error::ExecutionError;
pub use host::HostFunction;
pub use limits::Limits;
pub use outcome::{Execution, Exit};
pub use runner::{Job, Runner};
pub use wasmi_engine::WasmiEngine;

#[cfg(test)]
mod tests;
