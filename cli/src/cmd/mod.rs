//! The subcommands. The modules mirror the command tree: `mesh30k wallet key` is in `wallet::key`.
//!
//! Each module defines a clap type with a `run` method. Doc comments on these types are the
//! `--help` text, and `after_help` holds examples, which a test parses. `run` takes a `Session`,
//! which locates the node and unlocks keys, calls the node's HTTP API, and returns an `Output`.
//!
//! Conventions:
//! - `render` prints the `Output` as text or JSON, and escapes control characters. A command that
//!   streams passes each item to `render::emit`.
//! - Progress goes to stderr, through `output::note`.
//! - Ledger writes go through `Session::submit`. List the command in `session::write_mode`, which
//!   gives it `--dry-run` and `--offline`.
//! - Commands return errors instead of exiting. The `exit` module maps each error to an exit code.

pub(crate) mod agent;
pub(crate) mod ask;
pub(crate) mod chat;
pub(crate) mod dashboard;
pub(crate) mod describe;
pub(crate) mod doctor;
pub(crate) mod event;
pub(crate) mod freeze;
pub(crate) mod gov;
pub(crate) mod init;
pub(crate) mod invite;
pub(crate) mod join;
pub(crate) mod launch;
pub(crate) mod market;
pub(crate) mod mesh;
pub(crate) mod model;
pub(crate) mod network;
pub(crate) mod node;
pub(crate) mod plan;
mod questions;
pub(crate) mod run;
pub(crate) mod show;
pub(crate) mod status;
pub(crate) mod task;
pub(crate) mod testnet;
pub(crate) mod wallet;
