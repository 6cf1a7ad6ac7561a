//! The process that runs an attached agent: it takes the agent's work from a node, and starts the
//! agent's program.
//!
//! `mesh30k agent attach` and saved agents use this crate. It is a client of the node's HTTP API,
//! so a program that crashes or hangs cannot harm the node.
//!
//! # Main types
//! - [`serve::Server`] polls for calls, and [`subscriber::Subscriber`] polls for events.
//! - [`attempt::Backend`] is what does the work: a [`program`], a [`model`] server, an MCP server's
//!   [`tools`], or a [`person`].
//! - [`resident::Resident`] supervises a program that polls the node by itself.
//! - [`reaper`] is the helper process that contains one run of a program.
//!
//! # Data flow
//! The server leases a call, and passes it to the backend as an [`attempt::Attempt`]. It renews the
//! lease while the backend works, and then submits the result. For an event, the backend prepares
//! its work first, and waits at a gate until the target time T.
//!
//! # Invariants
//! - An attempt ends when its lease is lost or its time limit has passed.
//! - On Linux, a program's descendants end with it, even if this process is killed.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

pub mod action;
pub mod attempt;
pub mod gate;
pub mod model;
pub mod person;
pub mod program;
pub mod reaper;
pub mod resident;
mod run_dir;
pub mod serve;
pub mod subscriber;
pub mod tools;
