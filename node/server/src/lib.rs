//! The node's local HTTP API server.
//!
//! The CLI, the dashboard and attached programs all talk to a node through this API. It listens only on a loopback
//! address and uses the JSON types of the `mesh30k-api` crate.
//!
//! A request passes through these layers:
//!
//! 1. `guard` blocks DNS rebinding and cross-origin requests, and applies concurrency limits.
//! 2. The extractors in `extract` and `bearer` parse the request and check its token, if the route needs one.
//! 3. A handler reads from, or calls into, the node's components through [`ApiState`].
//! 4. `problem` turns any error into RFC 9457 problem details.
//!
//! [`serve`] runs the server. Until the node is initialised, [`Starting`] answers on the same listener. Routes that
//! need the mesh return 503 until the node is registered and its [`Member`] components are running.
//!
//! The router and the OpenAPI [`description`] are built from the same route table, so they cannot diverge. The server
//! holds no operator keys: clients sign transactions, events and operator commands themselves.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod agents;
mod alerts;
mod bearer;
mod blobs;
mod calls;
mod carbon;
mod conflicts;
mod councils;
mod dashboard;
mod earnings;
mod events;
mod extract;
mod gov;
mod guard;
mod harness;
mod heal;
mod health;
mod ledger;
mod live;
mod market;
mod mesh;
mod openapi;
mod problem;
mod proofs;
mod readiness;
mod report;
mod reputation;
mod reserve;
mod routes;
mod rows;
mod server;
mod stakes;
mod starting;
mod state;
mod status;
mod tasks;
mod tokens;
mod trade;
mod why;
mod work;

pub use live::{LiveHub, compose_live};
pub use openapi::description;
pub use problem::{PROBLEM_TYPES, ProblemType};
pub use server::{ServeError, dashboard_with, serve};
pub use starting::Starting;
pub use state::{ApiParts, ApiState, Member};
