//! Deterministic discrete-event simulator for timed events.
//!
//! The mesh aims to make many agents act at the same target time T. This crate measures how well it
//! does so at sizes and fault rates that a local testnet cannot reach. It runs the production state
//! machines of the orchestrator, coordinators, cluster leads and hosted agents under a virtual
//! clock. The production ledger places the nodes. Recorded delays between cities, and models of
//! faults, replace the sockets.
//!
//! # Usage
//!
//! Build a [`SimConfig`] with a [`Scenario`] and one or more [`StrategyKind`]s, and pass it to
//! [`run()`]. Each strategy handles the same events in a separate mesh. The [`SimReport`] counts
//! releases by their true distance from T and gives a [`Cause`] for each miss. [`run_programs`]
//! measures how soon a sender knows that its programs are ready, [`run_cascades`] the latency of the
//! delivery tree alone, and [`run_freeze`] the propagation of a freeze.
//!
//! # Terms
//!
//! - A *wave* is one event sent to all agents, and a *slot* is one agent's part in it.
//! - An agent is *armed* when its work is done, and *releases* when it acts on the result.
//! - With *hold*, agents are armed early and release at T. With *throw*, they release as soon as
//!   the work is done.
//!
//! # Invariants
//!
//! The same configuration always gives the same trace hash. Runs of the state machines also check
//! that there is no early release, duplicate release, lost acknowledgement, incomplete summary or
//! exceeded hedge budget.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod cascade;
mod churn;
mod config;
mod delays;
mod design;
mod environment;
mod event_queue;
mod explain;
mod first_draft;
mod freeze;
mod invariants;
mod layout;
mod placement;
mod programs;
mod report;
mod run;
mod schedule;
mod steps;
mod strategy;
mod tally;
mod trace;
mod truth;
mod world;

pub use cascade::{CascadeReport, Latency, run_cascades};
pub use config::{
    InjectedBug, MAX_AGENTS, MAX_NODES, MAX_WAVES, SCENARIOS, Scenario, SimConfig, SimError,
    Workload,
};
pub use delays::{DelayFileError, replay_with};
pub use design::Design;
pub use explain::{Cause, Miss};
pub use freeze::{FreezeConfig, FreezeReport, run_freeze};
pub use programs::{ProgramsReport, run_programs};
pub use report::{SimReport, StrategyReport};
pub use run::{run, run_with};
pub use steps::{EventTimes, Step};
pub use strategy::StrategyKind;
pub use tally::Counts;
