//! Plans on a node: storage, simulation, approval, schedules and durable runs.
//!
//! `mesh30k-plans-core` has the language. This crate gives it files, tasks, models and time.
//!
//! # Data flow
//! ```text
//! source + folder --> Prepared --> simulation --> approval --> run --> journal
//!                     (hashed)     (no effects)   (signed)     (tasks, models, files, questions)
//! ```
//!
//! # Invariants
//! - A run starts only if the owner's approval or policy covers the hash of exactly this plan and
//!   its inputs.
//! - A run writes its intent to the journal before each effect, and never repeats an effect without
//!   asking.
//! - A run never spends more than its budget.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod actions;
mod catalog;
mod error;
mod folder;
mod prepared;
mod run;
mod service;
mod services;
mod simulation;

pub use error::PlanError;
pub use run::{Run, Runs};
pub use service::{Plans, StoredPlans};
pub use services::Services;
