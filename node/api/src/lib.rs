//! JSON request and response types of a node's local HTTP API.
//!
//! Every node serves this API on a loopback address, by default `127.0.0.1:7400`. The server, the
//! CLI and the test tools all use the types in this crate, and the OpenAPI description at
//! `/v1/openapi.json` is generated from them. The `mesh30k-client` crate provides a blocking
//! client.
//!
//! - [`routes`] declares each route once, with its permission and its types.
//! - Request and response types are in a module named after their route: [`status`] for
//!   `GET /v1/status`, [`mesh`] for `GET /v1/mesh/tree`, and so on. Routes without a module return
//!   the ledger's own types.
//! - Every error response is an RFC 9457 [`problem::Problem`].
//!
//! Field names end with their unit, such as `_ms`, `_us`, `_ppm` (parts per million) or `_uftns`
//! (millionths of an FTNS). T is the target time of an event: the instant at which its agents act
//! together.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

pub mod accounts;
pub mod agents;
pub mod ask;
pub mod blobs;
pub mod blocks;
pub mod calls;
pub mod carbon;
pub mod conflicts;
pub mod conversations;
pub mod data_sets;
pub mod delegations;
pub mod diagnosis;
pub mod earnings;
pub mod environments;
pub mod escrows;
pub mod event_log;
pub mod events;
pub mod explorer;
pub mod feeds;
pub mod freezes;
pub mod harness;
pub mod heal;
pub mod health;
pub mod jobs;
pub mod live;
pub mod market;
pub mod members;
pub mod mesh;
pub mod model_list;
pub mod model_listing;
pub mod models;
pub mod nodes;
pub mod parameters;
pub mod permissions;
pub mod pool;
pub mod ppm;
pub mod problem;
pub mod proposals;
pub mod report;
pub mod reserve;
pub mod resources;
pub mod reviews;
pub mod rewards;
pub mod roles;
pub mod routes;
pub mod runs;
pub mod scores;
pub mod search;
pub mod signer;
pub mod sources;
pub mod stakes;
pub mod start_barrier;
pub mod status;
pub mod subscribers;
pub mod tasks;
pub mod tokens;
pub mod transactions;
pub mod trends;
pub mod tuning;
pub mod validators;
pub mod verdict;
pub mod views;
pub mod wait;
pub mod work;

pub use mesh30k_types::json;
