//! The node's local HTTP API server.
//!
//! The CLI, the dashboard and attached programs all talk to a node through this API. It listens
//! only on a loopback address and uses the JSON types of the `mesh30k-api` crate.
//!
//! A request passes through these layers:
//!
//! 1. `connections` limits the number of connections, and closes idle and stalled ones.
//! 2. `guard` blocks DNS rebinding and cross-origin requests, and applies concurrency limits.
//!    `cors` opens the model gateway to the pages that the owner has named.
//! 3. `auth` checks that the caller has the route's permission; see [`mesh30k_api::permissions`].
//!    `shares` bounds each caller's requests and bytes, and [`mesh30k_tasks::gate`] how many of
//!    them work at once.
//! 4. The extractors in `extract` and `bearer` parse the request and identify the caller.
//! 5. A handler reads from, or calls into, the node's components through [`ApiState`].
//! 6. `problem` turns any error into RFC 9457 problem details.
//!
//! [`serve`] runs the server. Until the node is initialised, [`Starting`] answers on the same
//! listener. Routes that need the mesh return 503 until the node is registered and its [`Member`]
//! components are running.
//!
//! `via` carries task requests between members. They enter at layer 2, with the member's token.
//!
//! [`serve_public`] serves the public port. Its [`Gateway`] passes the ledger's routes to the same
//! handlers, with rate limits for each address in place of layers 2 and 3.
//!
//! The router and the OpenAPI [`description`] are built from the same route table, so they cannot
//! diverge. Clients sign transactions, events and operator commands themselves. The one exception
//! is `signer`: in a private mesh, it signs the dashboard's commands with the member's key.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod agents;
mod alerts;
mod auth;
mod blobs;
mod carbon;
mod dashboard;
mod events;
mod explorer;
mod gateway;
mod gov;
mod http;
mod ledger;
mod live;
mod market;
mod mesh;
mod metrics_port;
mod models;
mod openapi;
mod plans;
mod routes;
mod server;
mod starting;
mod state;
mod status;
mod tasks;
mod why;

pub use gateway::Gateway;
pub use http::hosts::AllowedHosts;
pub use http::problem::{PROBLEM_TYPES, ProblemType};
pub use http::public::{PublicFiles, serve_public};
pub use live::{LiveHub, compose_live};
pub use metrics_port::serve_metrics;
pub use openapi::description;
pub use server::{ServeError, serve, serve_dashboard};
pub use starting::Starting;
pub use state::{ApiAccess, ApiParts, ApiState, Member};
pub use status::sampler::sample_trends;
pub use status::trends::TrendStore;
