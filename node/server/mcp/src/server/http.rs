//! The streamable HTTP transport. Each request gets its own server, so a client's session survives
//! a restart.
//!
//! Since MCP 2026-07-28, a client cancels a call by closing its connection. Older clients send a
//! notification in another request, and number their requests from 0. They therefore get a session
//! ID, whose only purpose is to distinguish the calls of different clients.

use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use mesh30k_ledger::types::Hash;
use rmcp::transport::streamable_http_server::session::never::NeverSessionManager;
use rmcp::transport::streamable_http_server::{StreamableHttpServerConfig, StreamableHttpService};
use serde_json::Value;

use super::transport::{self, MESSAGE_BYTES_MAX};
use super::{PendingCalls, Server};
use crate::upstream::Upstream;

const SESSION_HEADER: &str = "mcp-session-id";

/// Serves one request. The response is JSON, or an event stream if progress is reported first.
pub(crate) async fn serve_http(
    node: Upstream,
    calls: Arc<PendingCalls>,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let Ok(bytes) = to_bytes(body, MESSAGE_BYTES_MAX).await else {
        let reason =
            format!("the message is incomplete, or exceeds the limit of {MESSAGE_BYTES_MAX} bytes");
        return (StatusCode::PAYLOAD_TOO_LARGE, reason).into_response();
    };

    let message = match transport::parse(&bytes) {
        Ok(message) => message,
        // Any JSON fits a `Value`, so only the limit and the reserved key cause a data error.
        Err(error) if error.is_data() => {
            return (StatusCode::PAYLOAD_TOO_LARGE, error.to_string()).into_response();
        }
        // `rmcp` answers broken JSON with a parse error.
        Err(_) => Value::Null,
    };
    let body = if message.is_null() {
        Body::from(bytes)
    } else {
        Body::from(message.to_string())
    };

    if message["method"] == "notifications/cancelled"
        && let Some(key) = call_key(&head.headers, &message["params"]["requestId"])
    {
        calls.cancel(key);
    }
    let key = call_key(&head.headers, &message["id"]);
    let is_initialize = message["method"] == "initialize";
    drop(message);

    let config = StreamableHttpServerConfig::default()
        .with_legacy_session_mode(false)
        .with_json_response(true);
    // The node's request guard has checked the host against `api.allowed_hosts`.
    let config = config
        .disable_allowed_hosts()
        .with_max_request_body_bytes(MESSAGE_BYTES_MAX);

    let server = Server { node, calls, key };
    let sessions = Arc::new(NeverSessionManager::default());
    let service = StreamableHttpService::new(move || Ok(server.clone()), sessions, config);
    let mut response = Box::pin(service.handle(Request::from_parts(head, body)))
        .await
        .into_response();

    if is_initialize && let Some(session) = new_session() {
        response.headers_mut().insert(SESSION_HEADER, session);
    }
    response
}

/// Identifies a request of a session. The token is part of the key, so that no other client can
/// cancel the request.
fn call_key(headers: &HeaderMap, id: &Value) -> Option<Hash> {
    let token = headers.get(header::AUTHORIZATION)?;
    let session = headers.get(SESSION_HEADER)?;
    let parts = [
        token.as_bytes(),
        session.as_bytes(),
        id.to_string().as_bytes(),
    ]
    .map(Hash::of);
    Some(Hash::of(parts.map(|part| part.0).as_flattened()))
}

fn new_session() -> Option<HeaderValue> {
    let mut id = Hash::ZERO;
    getrandom::fill(&mut id.0).ok()?;
    id.to_string().try_into().ok()
}
