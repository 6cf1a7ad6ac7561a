//! A Model Context Protocol (MCP) server, through which AI assistants use the mesh's agents and
//! sandbox.
//!
//! - [`routes`] returns the node's HTTP route, `/mcp`.
//! - [`serve_stdio`] serves the same tools on stdin and stdout, for `mesh30k node mcp`. It asks a
//!   [`Machine`] for the node before every request, so the node may start later, restart or move to
//!   another port.
//!
//! The server only translates tool calls into requests to the node's API, and forwards the caller's
//! token. Inside the node these are function calls; `mesh30k node mcp` uses HTTP. The server holds
//! no keys and no state, so it grants no privileges beyond those of that token (ADR 0055). For
//! actions that need a user's key, a tool returns a command for the user to run.
//!
//! Only the stdio server can use local files, and only in the [`Directories`] that its user allows.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod error;
mod server;
mod upstream;

use std::sync::Arc;

use axum::Router;
use axum::routing::post;

pub use server::{Directories, MESSAGE_BYTES_MAX, serve_stdio};
pub use upstream::Machine;

/// Returns the `/mcp` route, which calls the node's routes in `api` directly.
pub fn routes(api: Router) -> Router {
    let calls = Arc::new(server::PendingCalls::new());
    Router::new()
        .route(
            "/mcp",
            post(move |node, request| server::serve_http(node, calls, request)),
        )
        .with_state(api)
}
