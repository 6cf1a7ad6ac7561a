//! The mesh for programs that know nothing of it: tools by the Model Context Protocol, and answers by the API of OpenAI.
//!
//! Both only translate. They hold no key and no state, and can do nothing that their caller could not do at the node's API with the same
//! token (ADR 0055).
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod mcp;
mod openai;
mod refusal;
mod upstream;

use std::net::SocketAddr;

use axum::Router;
use axum::routing::{get, post};

pub use mcp::serve_stdio;

/// `/mcp` and `/openai/v1`, of the node that listens at `api`.
pub fn routes(api: SocketAddr) -> Router {
    Router::new()
        .route("/mcp", post(mcp::serve_http))
        .route("/openai/v1/models", get(openai::models))
        .route("/openai/v1/chat/completions", post(openai::complete))
        .with_state(api)
}
