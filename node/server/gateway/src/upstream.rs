//! The node's API, called with the token of the gateway's client.

use std::convert::Infallible;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Request, header};
use mesh30k_api::calls::{CallRequest, CallRow};
use mesh30k_api::mesh::FoundRow;
use mesh30k_api::problem::Problem;
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::types::Hash;
use mesh30k_ledger::types::Skill;
use mesh30k_runtime::supervise::spawn_blocking;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tower_service::Service as _;

use crate::refusal::GatewayError;

/// Maximum time that a request waits for an agent's result. It is shorter than the timeouts of [`ApiClient`] and of MCP
/// clients.
pub(crate) const WAIT: Duration = Duration::from_secs(25);
/// Maximum size of a response. It fits an agent's largest output, even if JSON escapes every byte.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// The largest number of agents that `GET /v1/mesh/find` returns.
const AGENTS_MAX: usize = 10_000;

/// A way to call the node's API. Both ways reach the same handlers, which check the token.
#[derive(Clone)]
pub(crate) enum Upstream {
    /// Function calls, for the gateways inside the node.
    InProcess { api: Router, authorization: Option<HeaderValue> },
    /// HTTP requests, for `mesh30k mcp`.
    Http(ApiClient),
}

impl Upstream {
    pub(crate) async fn get<T: DeserializeOwned + Send + 'static>(&self, path: String) -> Result<T, GatewayError> {
        self.send(path, None).await
    }

    pub(crate) async fn post<T: DeserializeOwned + Send + 'static>(
        &self,
        path: &str,
        body: Value,
    ) -> Result<T, GatewayError> {
        self.send(path.to_owned(), Some(body)).await
    }

    /// Returns the active attached agents, cheapest first.
    pub(crate) async fn agents(&self, skill: Option<Skill>) -> Result<Vec<FoundRow>, GatewayError> {
        let skill = skill.map(|skill| format!(",{skill}")).unwrap_or_default();
        self.get(format!("/v1/mesh/find?capability=attached{skill}&sort=price&n={AGENTS_MAX}")).await
    }

    /// Submits a call without waiting for its result.
    pub(crate) async fn call(&self, request: CallRequest) -> Result<CallRow, GatewayError> {
        let body = json!(request);
        self.post("/v1/calls", body).await
    }

    /// Returns a call's state when it has ended, or after [`WAIT`].
    pub(crate) async fn wait(&self, id: Hash) -> Result<CallRow, GatewayError> {
        self.get(format!("/v1/calls/{id}?wait_ms={}", WAIT.as_millis())).await
    }

    /// Sends a POST request if there is a body, and a GET request otherwise.
    async fn send<T: DeserializeOwned + Send + 'static>(
        &self,
        path: String,
        body: Option<Value>,
    ) -> Result<T, GatewayError> {
        match self.clone() {
            Self::InProcess { api, authorization } => {
                let request = request(path, body, authorization)?;
                route(api, request).await
            }
            Self::Http(client) => {
                let sent = spawn_blocking("gateway", move || -> Result<T, ClientError> {
                    match body {
                        Some(body) => client.post(&path, &body),
                        None => client.get(&path),
                    }
                });
                Ok(sent.await.map_err(GatewayError::internal)??)
            }
        }
    }
}

fn request(
    path: String,
    body: Option<Value>,
    authorization: Option<HeaderValue>,
) -> Result<Request<Body>, GatewayError> {
    let request = match body {
        Some(body) => {
            Request::post(path).header(header::CONTENT_TYPE, "application/json").body(Body::from(body.to_string()))
        }
        None => Request::get(path).body(Body::empty()),
    };
    let mut request = request.map_err(GatewayError::internal)?;
    if let Some(authorization) = authorization {
        request.headers_mut().insert(header::AUTHORIZATION, authorization);
    }
    Ok(request)
}

/// Passes `request` to the router and decodes the response. A router is always ready, so it needs no `poll_ready`.
async fn route<T: DeserializeOwned>(mut api: Router, request: Request<Body>) -> Result<T, GatewayError> {
    let response = api.call(request).await.map_err(GatewayError::internal)?;
    let status = response.status();
    let bytes = to_bytes(response.into_body(), RESPONSE_BYTES_MAX).await.map_err(GatewayError::internal)?;
    if status.is_success() {
        return serde_json::from_slice(&bytes).map_err(GatewayError::internal);
    }
    let problem: Problem = serde_json::from_slice(&bytes).map_err(GatewayError::internal)?;
    Err(GatewayError::new(status, problem.detail))
}

impl FromRequestParts<Router> for Upstream {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, api: &Router) -> Result<Self, Infallible> {
        Ok(Self::InProcess { api: api.clone(), authorization: parts.headers.get(header::AUTHORIZATION).cloned() })
    }
}

#[cfg(test)]
mod tests {
    use axum::Json;
    use axum::http::{HeaderMap, StatusCode};
    use axum::routing::post;

    use super::*;

    /// Echoes the body if the request has the token `secret`.
    async fn echo(headers: HeaderMap, Json(body): Json<Value>) -> (StatusCode, Json<Value>) {
        if headers.get(header::AUTHORIZATION).is_some_and(|value| value == "Bearer secret") {
            return (StatusCode::OK, Json(body));
        }
        (StatusCode::UNAUTHORIZED, Json(json!({ "type": "", "title": "", "status": 401, "detail": "wrong token" })))
    }

    #[tokio::test]
    async fn in_process_requests_carry_the_token_and_return_refusals() {
        let node = |token: Option<&'static str>| Upstream::InProcess {
            api: Router::new().route("/echo", post(echo)),
            authorization: token.map(HeaderValue::from_static),
        };
        assert_eq!(node(Some("Bearer secret")).post::<Value>("/echo", json!([1])).await.unwrap(), json!([1]));
        for token in [None, Some("Bearer guessed")] {
            let error = node(token).post::<Value>("/echo", json!([1])).await.unwrap_err();
            assert_eq!((error.status, error.to_string()), (StatusCode::UNAUTHORIZED, "wrong token".to_owned()));
        }
    }
}
