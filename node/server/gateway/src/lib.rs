//! Gateways that expose the mesh through standard protocols: the Model Context Protocol (MCP) and the OpenAI API.
//!
//! They let existing AI assistants and OpenAI clients use the mesh's agents without any mesh-specific code.
//!
//! - [`routes`] returns the HTTP routes: `/mcp`, and the model list and chat completions under `/openai/v1`.
//! - [`serve_stdio`] serves the MCP tools on stdin and stdout, for `mesh30k mcp`.
//!
//! Both gateways only translate requests into calls to the node's API, and forward the caller's token. Inside the node
//! these are function calls; `mesh30k mcp` uses HTTP. The gateways hold no keys and no state, so they grant no
//! privileges beyond those of that token (ADR 0055). For actions that need a user's key, the MCP tools return a command
//! for the user to run.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod mcp;
mod openai;
mod refusal;
mod upstream;

use axum::Router;
use axum::routing::{get, post};

pub use mcp::serve_stdio;

/// Returns the `/mcp` and `/openai/v1` routes, which call the node's routes in `api` directly.
pub fn routes(api: Router) -> Router {
    Router::new()
        .route("/mcp", post(mcp::serve_http))
        .route("/openai/v1/models", get(openai::models))
        .route("/openai/v1/chat/completions", post(openai::complete))
        .with_state(api)
}
