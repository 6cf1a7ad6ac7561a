//! The whole-system tests of `make test`: at least one for each capability, with real nodes.
//!
//! They need no root, browser or model, and must pass on a busy machine. Other tests belong in
//! `../extended`.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod agents;
mod blobs;
mod carbon;
mod concurrent_payments;
mod conflicts;
mod events;
mod failover;
mod fixtures;
mod governance;
mod help;
mod join;
mod market;
mod mcp;
mod models;
mod native_jobs;
mod permissions;
mod plans;
mod private_mesh;
mod public_port;
mod readme;
mod registry;
mod safety;
mod status;
mod unreadable_data;
mod wasi_jobs;
