//! Failure detection, circuit breakers and operating modes.
//!
//! [`mesh30k_membership_core::health`] holds the sans-IO decision logic.
//! [`crate::failure_detector`] runs that logic once per second, and this module stores and reports
//! the results:
//!
//! - A coordinator probes each suspected host, first directly and then through other nodes, as in
//!   SWIM.
//! - The coordinator publishes the sector's health in the sector summary. Validators and hubs
//!   combine the summaries into their view of the breakers and the operating mode. Ordinary nodes
//!   poll that view from their hubs.
//! - Operator breaker commands are stored on every node and spread by anti-entropy, so they survive
//!   a restart of the whole mesh.
//! - Every change is written to the event log.
//!
//! [`HealthHandle`] exposes the current view and accepts breaker commands.

pub(crate) mod commands;
mod handle;
pub(crate) mod report;

pub use commands::ApplyBreakerError;
pub use handle::HealthHandle;
