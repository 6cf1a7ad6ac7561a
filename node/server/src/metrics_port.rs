//! The listener of `api.metrics_listen`, which serves only `/metrics`, without a token.
//!
//! Other machines may reach it. It therefore has the connection limits of a public port, and all
//! clients share one encoding of the metrics for a second.

use std::net::TcpListener;
use std::sync::Arc;

use axum::Router;
use axum::body::to_bytes;
use axum::extract::State;
use axum::http::{Method, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use mesh30k_api::routes;
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::telemetry::CONTENT_TYPE;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use crate::http::connections::{self, Limits};
use crate::state::ApiState;

/// Time for which an encoding of the metrics is reused.
const REUSE_MS: u64 = 1_000;
/// Maximum number of connections.
const CONNECTIONS_MAX: u32 = 256;

#[derive(Clone)]
struct MetricsPort {
    state: ApiState,
    /// The last encoding, and the monotonic time at which it expires.
    cached: Arc<Mutex<Option<(Bytes, TimeMs)>>>,
}

/// Serves the metrics on `listener` until `stop` is cancelled.
///
/// # Errors
/// Fails if the listener cannot be used.
pub async fn serve_metrics(
    listener: &TcpListener,
    state: ApiState,
    stop: CancellationToken,
) -> std::io::Result<()> {
    let listener = tokio::net::TcpListener::from_std(listener.try_clone()?)?;
    let metrics = state.metrics().clone();
    let app = Router::new().fallback(answer).with_state(MetricsPort {
        state,
        cached: Arc::default(),
    });
    let limits = Limits::of_public_port(CONNECTIONS_MAX);
    connections::serve(listener, app, limits, Some(metrics), stop).await;
    Ok(())
}

async fn answer(State(port): State<MetricsPort>, method: Method, uri: Uri) -> Response {
    if uri.path() != routes::METRICS.path() {
        return (StatusCode::NOT_FOUND, "This port serves only /metrics.\n").into_response();
    }
    if method != Method::GET && method != Method::HEAD {
        let text = "This port serves only GET and HEAD.\n";
        return (StatusCode::METHOD_NOT_ALLOWED, text).into_response();
    }

    match port.encoded().await {
        Some(text) => ([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response(),
        None => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

impl MetricsPort {
    /// Returns `None` if the metrics cannot be encoded. The handler has logged the reason.
    async fn encoded(&self) -> Option<Bytes> {
        let mut cached = self.cached.lock().await;
        if let Some((text, expires)) = cached.as_ref()
            && monotonic() < *expires
        {
            return Some(text.clone());
        }

        let response = crate::status::metrics(State(self.state.clone()))
            .await
            .ok()?;
        let body = response.into_response().into_body();
        let text = to_bytes(body, usize::MAX).await.ok()?;
        *cached = Some((text.clone(), monotonic().plus_ms(REUSE_MS)));
        Some(text)
    }
}
