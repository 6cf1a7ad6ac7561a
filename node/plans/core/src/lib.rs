//! The plan language: syntax, type checker and interpreter.
//!
//! A plan describes a job of several steps. Each step calls an action from a fixed vocabulary, and
//! can use the results of earlier steps. A model may write a plan, so the language is small enough
//! to check completely: it has no recursion, every loop is bounded, and its text names every
//! program, agent and tool that it can call.
//!
//! ```text
//! text or JSON --syntax--> Plan --check--> Program --interpreter--> calls, in the order of their data dependencies
//! ```
//!
//! # Main types
//! - [`action::Action`] describes one action, and [`catalog::Catalog`] lists those that exist on a
//!   node now.
//! - [`program::Program`] is a plan that has passed the checker.
//! - [`interpreter::Interpreter`] turns a program into calls. Runs and simulations differ only in
//!   how they answer them.
//! - [`parameter::PlanParameter`] declares a value that each run gets, and [`flow::Flow`] tracks
//!   where values can go.
//! - [`value::Value`] is the result of a step.
//! - [`api`] has the requests and responses of `/v1/plans` and `/v1/runs`.
//!
//! # Invariants
//! - A value is never parsed as an expression, so a step's output cannot add or redirect a step.
//! - The same program and the same answers give the same calls with the same ids. A run is
//!   therefore resumed by answering calls from its journal.
//!
//! Nothing here reads a clock or performs I/O. `mesh30k-plans` drives this logic in a node.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

pub mod action;
pub mod api;
pub mod catalog;
mod check;
pub mod draft;
pub mod expression;
pub mod flow;
pub mod image;
pub mod interpreter;
pub mod parameter;
pub mod program;
pub mod record;
pub mod redact;
pub mod schedule;
pub mod syntax;
mod tool;
pub mod types;
pub mod value;
mod value_error;

pub use check::{DIAGNOSTICS_MAX, compile};
