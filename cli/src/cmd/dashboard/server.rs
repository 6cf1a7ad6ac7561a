//! HTTP routes of the dashboard. Any local user may read; commands require the bearer token.

use std::net::TcpListener;
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow};
use axum::body::{Body, to_bytes};
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use mesh30k_client::ApiClient;
use mesh30k_client::wallet::Wallet;
use serde_json::{Value, json};

use super::order::CommandRequest;
use super::relay;
use super::signer::{Signer, Step};
use crate::exit::UsageError;
use crate::output::sentence;

const TOKEN_BYTES: usize = 16;
const BODY_BYTES_MAX: usize = 1 << 20;

/// A dashboard server that has bound its port but is not serving yet.
pub(crate) struct Server {
    listener: TcpListener,
    url: String,
    dashboard: DashboardState,
}

struct DashboardState {
    /// Host name and port of the node's API.
    node: String,
    /// Hash of the expected `Authorization` header. BLAKE3 hashes are compared in constant time.
    authorization: blake3::Hash,
    signers: Vec<Signer>,
}

impl Server {
    pub(crate) fn new(listener: TcpListener, client: &ApiClient, wallets: Vec<(String, Wallet)>) -> Result<Self> {
        let node = client.base().strip_prefix("http://").filter(|rest| rest.contains(':') && !rest.contains('/'));
        let node = node.ok_or_else(|| {
            UsageError(format!("--api must have the form http://HOST:PORT, but is {}", client.base()))
        })?;
        let operators = client.genesis()?.operators;
        let signers = wallets.into_iter().map(|(name, wallet)| {
            let is_operator = operators.keys.contains(&wallet.key().public());
            Signer { name, wallet, is_operator }
        });
        let mut token = [0; TOKEN_BYTES];
        getrandom::fill(&mut token)
            .map_err(|error| anyhow!("cannot get random bytes from the operating system: {error}"))?;
        let token = hex::encode(token);
        let dashboard = DashboardState {
            node: node.to_owned(),
            authorization: blake3::hash(format!("Bearer {token}").as_bytes()),
            signers: signers.collect(),
        };
        Ok(Self { url: format!("http://{}/#token={token}", listener.local_addr()?), listener, dashboard })
    }

    /// Returns the URL to open. It contains the token that authorises signing.
    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// Serves requests until the process exits.
    pub(crate) fn run(self) -> Result<()> {
        let routes = Router::new()
            .route("/signer", get(signer))
            .route("/signer/preview", post(|dashboard, headers, body| order(dashboard, headers, body, Step::Preview)))
            .route("/signer/execute", post(|dashboard, headers, body| order(dashboard, headers, body, Step::Execute)))
            .route("/v1/{*path}", get(read));
        let app = mesh30k_server::dashboard_with(routes.with_state(Arc::new(self.dashboard)));
        self.listener.set_nonblocking(true)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let serving = async { axum::serve(tokio::net::TcpListener::from_std(self.listener)?, app).await };
        runtime.block_on(serving).context("serving the dashboard")
    }
}

impl DashboardState {
    fn is_authorized(&self, headers: &HeaderMap) -> bool {
        headers.get(header::AUTHORIZATION).is_some_and(|shown| blake3::hash(shown.as_bytes()) == self.authorization)
    }
}

async fn signer(State(dashboard): State<Arc<DashboardState>>, headers: HeaderMap) -> Json<Value> {
    let signers = dashboard.signers.iter().filter(|_| dashboard.is_authorized(&headers));
    let keys: Vec<Value> = signers.map(|key| json!({"name": key.name, "is_operator": key.is_operator})).collect();
    Json(json!({"node": format!("http://{}", dashboard.node), "keys": keys}))
}

async fn order(State(dashboard): State<Arc<DashboardState>>, headers: HeaderMap, body: Body, step: Step) -> Response {
    if !dashboard.is_authorized(&headers) {
        return problem(
            StatusCode::UNAUTHORIZED,
            "missing or invalid token; open the full URL that `mesh30k dashboard` last printed",
        );
    }
    // Read the body only after authentication, so that unauthenticated clients cannot tie up time or memory.
    let Ok(body) = to_bytes(body, BODY_BYTES_MAX).await else {
        return problem(StatusCode::PAYLOAD_TOO_LARGE, &format!("the request body exceeds {BODY_BYTES_MAX} bytes"));
    };
    let handled = tokio::task::spawn_blocking(move || {
        let CommandRequest { key, order } = serde_json::from_slice(&body).context("invalid command")?;
        let signer = dashboard.signers.iter().find(|signer| signer.name == key);
        signer.with_context(|| format!("key {key} is not unlocked in this dashboard"))?.handle(order, step)
    });
    match handled.await.unwrap_or_else(|error| Err(error.into())) {
        Ok(outcome) => Json(outcome).into_response(),
        Err(error) => problem(StatusCode::UNPROCESSABLE_ENTITY, &sentence(&error)),
    }
}

async fn read(State(dashboard): State<Arc<DashboardState>>, uri: Uri) -> Response {
    let Ok((status, body)) = relay::get(&dashboard.node, uri.path_and_query().map_or("/", |path| path.as_str())).await
    else {
        return problem(StatusCode::BAD_GATEWAY, "the node is not responding; the dashboard reconnects automatically");
    };
    // Never forward the node's headers. A malicious node could set a content type that makes the browser run the
    // response as a script. That script could steal the signing token (cross-site scripting).
    let kind = if uri.path() == "/v1/live" { "text/event-stream" } else { "application/json" };
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    (status, headers, body).into_response()
}

fn problem(status: StatusCode, detail: &str) -> Response {
    let body =
        json!({"type": "about:blank", "title": status.canonical_reason(), "status": status.as_u16(), "detail": detail});
    (status, [(header::CONTENT_TYPE, "application/problem+json")], body.to_string()).into_response()
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, stream};

    use super::*;

    #[test]
    fn checks_token_before_reading_bounded_body() {
        let status = |token: &str, body| {
            let dashboard =
                DashboardState { node: String::new(), authorization: blake3::hash(b"Bearer 1"), signers: Vec::new() };
            let headers = HeaderMap::from_iter([(header::AUTHORIZATION, token.parse().unwrap())]);
            order(State(Arc::new(dashboard)), headers, body, Step::Execute).now_or_never().map(|answer| answer.status())
        };
        let endless = Body::from_stream(stream::pending::<std::io::Result<Vec<u8>>>());
        assert_eq!(status("Bearer 2", endless), Some(StatusCode::UNAUTHORIZED));
        assert_eq!(status("Bearer 1", vec![0_u8; BODY_BYTES_MAX + 1].into()), Some(StatusCode::PAYLOAD_TOO_LARGE));
    }
}
