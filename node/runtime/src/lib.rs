//! Process-level infrastructure shared by all long-running parts of a node.
//!
//! | module | provides |
//! |---|---|
//! | [`supervise`] | named tasks and threads, each with a panic policy |
//! | [`clock`], [`shared_tick`] | the system clocks, and a shared tick that coalesces timers |
//! | [`priority`] | thread niceness and timer slack |
//! | [`telemetry`], [`output`] | Prometheus metrics and non-blocking logs |
//! | [`disk`] | disk space monitoring and read-only mode |
//! | [`roster`] | an in-memory snapshot of the topology on the ledger |
//! | [`hubs`] | node roles, and an ordinary node's connected hubs |
//! | [`lanes`], [`access`] | lanes and gossip topics, with their access rules and rate limits |
//! | [`request`] | typed requests to peers, with one table for each lane |
//! | [`inbound`] | decoding of peers' messages, with tolerance for later versions |
//! | [`budget`], [`fair_queue`] | backpressure on the work that one peer or address prefix causes |
//! | [`raft`] | the process's Raft groups and their network transport |
//!
//! The rest of the node follows three rules. It reads the system clocks only through [`clock`], so
//! that its logic can be simulated. It spawns tasks and threads only through [`supervise`], so that
//! no panic goes unnoticed. It never blocks on log output.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

pub mod access;
pub mod budget;
pub mod clock;
pub mod disk;
pub mod fair_queue;
pub mod hubs;
pub mod inbound;
pub mod lanes;
pub mod losses;
pub mod open_files;
pub mod output;
pub mod priority;
pub mod private_file;
pub mod raft;
pub mod request;
pub mod roster;
pub mod shared_tick;
pub mod supervise;
pub mod telemetry;
