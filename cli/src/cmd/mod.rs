//! The subcommands, with one module per top-level command.
//!
//! Each module defines a clap type with a `run` method. Doc comments on these types are the `--help` text, and
//! `after_help` holds examples, which a test parses. `run` takes a `Session`, which locates the node and unlocks keys,
//! calls the node's HTTP API, and prints the result.
//!
//! Conventions:
//! - Results go to stdout, as text or, with `--json`, as JSON. Progress and hints go to stderr.
//! - Output goes through the `output` module, which escapes control characters in untrusted text.
//! - Ledger writes go through `Session::submit`. List the command in `session::write_mode`, which gives it `--dry-run`
//!   and `--offline`.
//! - Commands return errors instead of exiting. The `exit` module maps each error to an exit code.

pub(crate) mod agent;
pub(crate) mod award;
pub(crate) mod blob;
pub(crate) mod breaker;
pub(crate) mod carbon;
pub(crate) mod chat;
pub(crate) mod conflict;
pub(crate) mod dashboard;
pub(crate) mod describe;
pub(crate) mod doctor;
pub(crate) mod escrow;
pub(crate) mod event;
pub(crate) mod faucet;
pub(crate) mod freeze;
pub(crate) mod gov;
pub(crate) mod heal;
pub(crate) mod init;
pub(crate) mod invite;
pub(crate) mod join;
pub(crate) mod key;
pub(crate) mod ledger;
pub(crate) mod log;
pub(crate) mod market;
pub(crate) mod mcp;
pub(crate) mod member;
pub(crate) mod mesh;
pub(crate) mod model;
pub(crate) mod network;
pub(crate) mod node;
pub(crate) mod plan;
pub(crate) mod prepaid;
pub(crate) mod prove;
pub(crate) mod recover;
pub(crate) mod report;
pub(crate) mod say;
pub(crate) mod service;
pub(crate) mod stake;
pub(crate) mod status;
pub(crate) mod task;
pub(crate) mod testnet;
pub(crate) mod token;
pub(crate) mod top;
pub(crate) mod tx;
pub(crate) mod update;
pub(crate) mod why;
