//! The dashboard's routes: reads for everybody on this machine, orders for whoever has the token.

use std::net::TcpListener;
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow};
use axum::body::{Body, to_bytes};
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use mesh30k_api::client::ApiClient;
use mesh30k_api::client::wallet::Wallet;
use serde_json::{Value, json};

use super::order::OrderRequest;
use super::relay;
use super::signer::{Signer, Step};
use crate::exit::UsageError;
use crate::output::sentence;

const TOKEN_BYTES: usize = 16;
const ORDER_BYTES_MAX: usize = 1 << 20;

/// A dashboard that has its port and does not answer yet.
pub(crate) struct Server {
    listener: TcpListener,
    url: String,
    desk: Desk,
}

struct Desk {
    /// Host and port of the node.
    node: String,
    /// Of the `Authorization` header that is wanted; such hashes are compared in constant time.
    authorization: blake3::Hash,
    signers: Vec<Signer>,
}

impl Server {
    pub(crate) fn new(listener: TcpListener, client: &ApiClient, wallets: Vec<(String, Wallet)>) -> Result<Self> {
        let node = client.base().strip_prefix("http://").filter(|rest| rest.contains(':') && !rest.contains('/'));
        let node =
            node.ok_or_else(|| UsageError(format!("--api is {}; name it as http://HOST:PORT", client.base())))?;
        let operators = client.genesis()?.operators;
        let signers = wallets.into_iter().map(|(name, wallet)| {
            let is_operator = operators.keys.contains(&wallet.key().public());
            Signer { name, wallet, is_operator }
        });
        let mut token = [0; TOKEN_BYTES];
        getrandom::fill(&mut token).map_err(|error| anyhow!("the operating system gave no random bytes: {error}"))?;
        let token = hex::encode(token);
        let desk = Desk {
            node: node.to_owned(),
            authorization: blake3::hash(format!("Bearer {token}").as_bytes()),
            signers: signers.collect(),
        };
        Ok(Self { url: format!("http://{}/#token={token}", listener.local_addr()?), listener, desk })
    }

    /// The address to open; whoever has it can sign.
    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// Serves until the process ends.
    pub(crate) fn run(self) -> Result<()> {
        let routes = Router::new()
            .route("/signer", get(signer))
            .route("/signer/preview", post(|desk, headers, body| order(desk, headers, body, Step::Preview)))
            .route("/signer/execute", post(|desk, headers, body| order(desk, headers, body, Step::Execute)))
            .route("/v1/{*path}", get(read));
        let app = mesh30k_node::api::page_with(routes.with_state(Arc::new(self.desk)));
        self.listener.set_nonblocking(true)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let serving = async { axum::serve(tokio::net::TcpListener::from_std(self.listener)?, app).await };
        runtime.block_on(serving).context("serving the dashboard")
    }
}

impl Desk {
    fn admits(&self, headers: &HeaderMap) -> bool {
        headers.get(header::AUTHORIZATION).is_some_and(|shown| blake3::hash(shown.as_bytes()) == self.authorization)
    }
}

async fn signer(State(desk): State<Arc<Desk>>, headers: HeaderMap) -> Json<Value> {
    let signers = desk.signers.iter().filter(|_| desk.admits(&headers));
    let keys: Vec<Value> = signers.map(|key| json!({"name": key.name, "is_operator": key.is_operator})).collect();
    Json(json!({"node": format!("http://{}", desk.node), "keys": keys}))
}

async fn order(State(desk): State<Arc<Desk>>, headers: HeaderMap, body: Body, step: Step) -> Response {
    if !desk.admits(&headers) {
        return problem(StatusCode::UNAUTHORIZED, "open the whole address that `mesh30k dashboard` printed last");
    }
    // Only now: without the token nobody has this process wait for a body, or keep one.
    let Ok(body) = to_bytes(body, ORDER_BYTES_MAX).await else {
        return problem(StatusCode::PAYLOAD_TOO_LARGE, &format!("an order has at most {ORDER_BYTES_MAX} bytes"));
    };
    let handled = tokio::task::spawn_blocking(move || {
        let OrderRequest { key, order } = serde_json::from_slice(&body).context("this is no order")?;
        let signer = desk.signers.iter().find(|signer| signer.name == key);
        signer.with_context(|| format!("key {key} is not unlocked here"))?.handle(order, step)
    });
    match handled.await.unwrap_or_else(|error| Err(error.into())) {
        Ok(outcome) => Json(outcome).into_response(),
        Err(error) => problem(StatusCode::UNPROCESSABLE_ENTITY, &sentence(&error)),
    }
}

async fn read(State(desk): State<Arc<Desk>>, uri: Uri) -> Response {
    let Ok((status, body)) = relay::get(&desk.node, uri.path_and_query().map_or("/", |path| path.as_str())).await
    else {
        return problem(StatusCode::BAD_GATEWAY, "the node does not answer; this page goes on when it is back");
    };
    // Never the node's own headers: whatever it sends must not run where the token is.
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
    fn no_body_is_waited_for_without_the_token_and_no_large_one_kept_with_it() {
        let status = |token: &str, body| {
            let desk = Desk { node: String::new(), authorization: blake3::hash(b"Bearer 1"), signers: Vec::new() };
            let headers = HeaderMap::from_iter([(header::AUTHORIZATION, token.parse().unwrap())]);
            order(State(Arc::new(desk)), headers, body, Step::Execute).now_or_never().map(|answer| answer.status())
        };
        let endless = Body::from_stream(stream::pending::<std::io::Result<Vec<u8>>>());
        assert_eq!(status("Bearer 2", endless), Some(StatusCode::UNAUTHORIZED));
        assert_eq!(status("Bearer 1", vec![0_u8; ORDER_BYTES_MAX + 1].into()), Some(StatusCode::PAYLOAD_TOO_LARGE));
    }
}
