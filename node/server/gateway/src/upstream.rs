//! Client for the node behind the gateway, authenticated with the caller's token.

use std::net::SocketAddr;
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use mesh30k_client::ApiClient;
use mesh30k_runtime::supervise::spawn_blocking;
use tokio::sync::Semaphore;

use crate::refusal::GatewayError;

/// Maximum time that a request waits for an agent's result. It is shorter than the timeouts of [`ApiClient`] and of MCP
/// clients.
pub(crate) const WAIT: Duration = Duration::from_secs(25);
/// Maximum number of concurrent calls to the node. Each call blocks a thread, and the node needs some free threads to
/// serve these calls.
const CALLS_MAX: usize = 64;
static CALLS: Semaphore = Semaphore::const_new(CALLS_MAX);

#[derive(Clone)]
pub(crate) struct Upstream(pub(crate) ApiClient);

impl Upstream {
    pub(crate) async fn call<T: Send + 'static>(
        self,
        call: impl FnOnce(&ApiClient) -> Result<T, GatewayError> + Send + 'static,
    ) -> Result<T, GatewayError> {
        let busy = |_| {
            GatewayError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                format!("too many concurrent calls (limit {CALLS_MAX}); try again"),
            )
        };
        let place = CALLS.try_acquire().map_err(busy)?;
        let called = spawn_blocking("gateway", move || {
            let _place = place;
            call(&self.0)
        });
        called.await.map_err(|error| GatewayError::new(StatusCode::INTERNAL_SERVER_ERROR, error))?
    }
}

impl FromRequestParts<SocketAddr> for Upstream {
    type Rejection = std::convert::Infallible;

    async fn from_request_parts(parts: &mut Parts, api: &SocketAddr) -> Result<Self, Self::Rejection> {
        let client = ApiClient::new(&api.to_string());
        let authorization = parts.headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        Ok(Self(match authorization.and_then(|value| value.split_once(' ')) {
            Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => client.with_token(token),
            _ => client,
        }))
    }
}
