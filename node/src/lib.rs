//! Starts a node and wires its subsystems together.
//!
//! This crate contains no protocol logic. [`Node::start`] opens the data directory, starts the
//! chain and the HTTP server, registers the node on the ledger, and then starts the remaining
//! subsystems. Each has a folder under `node/`:
//!
//! | folder | subsystem |
//! |---|---|
//! | `chain/` | replicates the ledger: mempool, block production, sync and recovery |
//! | `arrival/` | events: makes all agents act at one instant |
//! | `membership/` | joining, heartbeats, sector Raft groups, failure detection and freezes |
//! | `blobs/` | stores and transfers files by their hash |
//! | `agents/` | attached agents: programs, models and people |
//! | `tasks/` | places and runs tasks; the WASI and native sandboxes |
//! | `models/` | language models: the gateway, calls and llama.cpp |
//! | `plans/` | simulates, schedules and runs plans |
//! | `repair/` | conflict resolution and `mesh30k doctor --fix` |
//! | `server/` | the HTTP API, the dashboard, and the MCP and OpenAI gateways |
//! | `client/` | the Rust client of that API |
//!
//! A subsystem's `core/` folder is a sans-IO crate that holds its state machines. The crate around
//! it adds sockets, timers and files. `types/`, `api/`, `runtime/`, `home/`, `platform/` and
//! `resources/` are shared by all. [`data_format`] versions and migrates what they store, and
//! [`backup`] copies it.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

pub mod backup;
pub mod data_format;
mod gossip;
mod memory;
mod node;

pub use node::{Node, NodeError, Progress};
