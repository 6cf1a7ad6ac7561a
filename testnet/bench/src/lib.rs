//! Reproducible benchmarks of mesh30k against established systems. Run them with `make bench`.
//!
//! | module | measures | baseline |
//! |---|---|---|
//! | [`arrival`] | how close to a target time agents act (simulated) | simpler scheduling strategies |
//! | [`cascade`] | how soon a sender knows that 30,000 programs are ready (simulated) | other placements |
//! | [`drafts`] | how many plans that a small model drafts are valid and right | |
//! | [`freeze`] | how fast a freeze reaches all nodes (simulated) | |
//! | [`ledger`] | replicated writes, transfers, failover, catch-up | etcd |
//! | [`mesh`] | startup, idle cost and event timing of real nodes | processes that only sleep |
//! | [`models`] | time to the first token, concurrent streams, scaling over servers | LiteLLM's proxy |
//! | [`plans`] | a chain and a fan-out of durable steps, and an unchanged rerun | Temporal, Snakemake |
//! | [`registry`] | agent lookups and queries under constant updates | |
//! | [`council`] | accuracy, tokens and time of real models, and of councils of them | |
//! | [`repair`] | how many programs of a small model pass their tests, before and after repairs | |
//! | [`replay`] | a month of the economy, on recorded workloads and grid data (simulated) | |
//! | [`scale`] | connections, traffic, CPU and memory of each role, at up to 30,000 nodes | |
//! | [`sim`] | one run of the event timing simulator, with the causes of misses | |
//! | [`tasks`] | task speed and overhead, blob transfer, placement | native code, Temporal |
//! | [`tasks::speed`] | everyday commands, from one table of workloads | ssh, rsync, Dask, GNU parallel, uv, tar, etcd |
//!
//! A benchmark starts the baseline server itself, on the same host, and skips the comparison if
//! that server is not installed. Each benchmark returns a report that can be printed as tables or
//! serialised as JSON. [`tools`] provides the shared timing and statistics helpers, and [`chart`]
//! draws the documented comparisons.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

pub mod arrival;
mod baseline_server;
pub mod cascade;
pub mod chart;
pub mod council;
pub mod drafts;
mod folder;
pub mod freeze;
pub mod ledger;
pub mod mesh;
pub mod models;
pub mod plans;
pub mod program;
pub mod registry;
pub mod repair;
pub mod replay;
pub mod scale;
mod script;
pub mod sim;
pub mod svg;
pub mod tasks;
pub mod tools;
