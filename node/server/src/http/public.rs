//! The server of a port that is open to the internet: a few files from memory, the explorer, and
//! the [`Gateway`].
//!
//! A request belongs to one of three classes: files, reads and transactions. Each has its own rate
//! limits, which `admission` applies before the request's body is read. Any page may call the port
//! (CORS), because it knows no credentials.

mod admission;
mod limiter;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::http::{HeaderValue, Method, header};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::FutureExt as _;
use mesh30k_api::permissions::Permission;
use mesh30k_runtime::access::{
    PUBLIC_CONNECTIONS_PER_PREFIX, PUBLIC_FILES, PUBLIC_READS, PUBLIC_TRANSACTIONS,
};
use mesh30k_runtime::budget::{BudgetPermit, KeyedBudget};
use mesh30k_runtime::supervise;
use mesh30k_runtime::telemetry::public_port;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tower_http::cors::{AllowHeaders, Any, CorsLayer};
use tower_service::Service as _;

use self::admission::{Admission, client_of, is_proxy, prefix_of};
use super::connections::{Connection, Limits, SocketPair, serve_admitted};
use super::cors::PREFLIGHT_MAX_AGE;
use super::problem::ApiError;
use crate::dashboard;
use crate::gateway::{Gateway, route_of, unknown_path};
use crate::server::with_version;

/// Maximum number of connections. It exceeds the sum of the limits on concurrent requests.
const CONNECTIONS_MAX: u32 = 1_024;
const INDEX: &str = "index.html";
const TEXT: &str = "text/plain; charset=utf-8";

/// The files of a public port, by name. Clones share them.
#[derive(Clone, Default)]
pub struct PublicFiles(Arc<Mutex<BTreeMap<&'static str, Bytes>>>);

impl PublicFiles {
    /// Adds or replaces the file at `/NAME`. The file `index.html` is also served at `/`.
    pub fn insert(&self, name: &'static str, text: String) {
        self.0.lock().insert(name, Bytes::from(text));
    }

    fn get(&self, name: &str) -> Option<Bytes> {
        self.0.lock().get(name).cloned()
    }
}

struct PublicPort {
    files: PublicFiles,
    /// The explorer, and the scripts that it shares with the dashboard.
    pages: Router,
    gateway: Gateway,
    for_files: Admission,
    for_reads: Admission,
    for_transactions: Admission,
}

/// Serves `files`, the explorer and `gateway` to anyone. The future never completes.
///
/// Run it on a runtime of its own, because the gateway's handlers run where it does.
pub async fn serve_public(listener: TcpListener, files: PublicFiles, gateway: Gateway) {
    let connections = KeyedBudget::without_total(PUBLIC_CONNECTIONS_PER_PREFIX);
    let admit = move |peer: IpAddr| {
        // A reverse proxy carries many clients.
        if is_proxy(peer) {
            return Some(BudgetPermit::default());
        }
        connections.of(prefix_of(peer)).try_acquire(1).ok()
    };
    serve_admitted(
        listener,
        app(files, gateway),
        Limits::of_public_port(CONNECTIONS_MAX),
        CancellationToken::new(),
        admit,
        || public_port::DROPPED.inc(),
    )
    .await;
}

fn app(files: PublicFiles, gateway: Gateway) -> Router {
    let port = PublicPort {
        files,
        pages: dashboard::files().fallback(|| async { unknown_path() }),
        gateway,
        for_files: Admission::new(PUBLIC_FILES),
        for_reads: Admission::new(PUBLIC_READS),
        for_transactions: Admission::new(PUBLIC_TRANSACTIONS),
    };
    let cors = CorsLayer::new()
        .allow_origin(Any)
        .allow_methods([Method::GET, Method::POST])
        .allow_headers(AllowHeaders::mirror_request())
        .expose_headers(Any)
        .max_age(PREFLIGHT_MAX_AGE);
    Router::new()
        .fallback(answer)
        .layer(cors)
        .with_state(Arc::new(port))
}

async fn answer(
    State(port): State<Arc<PublicPort>>,
    Extension(sockets): Extension<SocketPair>,
    request: Request,
) -> Response {
    public_port::REQUESTS.inc();
    let prefix = prefix_of(client_of(sockets.client.ip(), request.headers()));
    let admission = match route_of(&request) {
        None => &port.for_files,
        Some(route) if route.permission == Permission::Transact => &port.for_transactions,
        Some(_) => &port.for_reads,
    };
    let mut response = admission.run(prefix, port.handle(request)).await;

    for (name, value) in [
        (header::CACHE_CONTROL, "no-cache"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ] {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    with_version(response)
}

impl PublicPort {
    /// Answers an admitted request.
    async fn handle(&self, request: Request) -> Response {
        // Otherwise a flood of new connections would end a payment that waits for its block.
        if let Some(connection) = request.extensions().get::<Arc<Connection>>() {
            connection.protect();
        }

        let handled = supervise::named("public-request", self.dispatch(request));
        match AssertUnwindSafe(handled).catch_unwind().await {
            Ok(answer) => answer.into_response(),
            Err(_) => ApiError::broken().into_response(),
        }
    }

    async fn dispatch(&self, request: Request) -> Result<Response, ApiError> {
        if route_of(&request).is_some() {
            return self.gateway.call(request).await;
        }
        if request.method() != Method::GET && request.method() != Method::HEAD {
            return Err(unknown_path());
        }

        let name = match request.uri().path().trim_start_matches('/') {
            "" => INDEX,
            name => name,
        };
        if let Some(body) = self.files.get(name) {
            return Ok(([(header::CONTENT_TYPE, media_type_of(name))], body).into_response());
        }
        // The dashboard's own front page is not for this port.
        if name == INDEX {
            return Err(ApiError::starting("the node is starting; retry shortly"));
        }
        let Ok(response) = self.pages.clone().call(request).await;
        Ok(response)
    }
}

fn media_type_of(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("json") => "application/json",
        Some("svg") => "image/svg+xml",
        _ => TEXT,
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::StatusCode;
    use mesh30k_runtime::access::PUBLIC_BODY_BYTES_MAX;

    use super::*;

    /// Sends a request from a page of another origin, through a port whose node is starting.
    async fn send(app: &Router, method: &str, path: &str, body: Body) -> Response {
        let sockets = SocketPair {
            client: "192.0.2.1:5000".parse().unwrap(),
            server: "192.0.2.2:7480".parse().unwrap(),
        };
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("origin", "https://wallet.example")
            .header("access-control-request-headers", "content-type")
            .extension(sockets);
        app.clone().call(request.body(body).unwrap()).await.unwrap()
    }

    fn starting() -> Router {
        app(PublicFiles::default(), Gateway::default())
    }

    #[tokio::test]
    async fn port_answers_before_the_node_has_started() {
        let app = starting();
        for (method, path, status) in [
            ("GET", "/", 503),
            ("GET", "//", 503),
            ("GET", "/v1/genesis", 503),
            ("POST", "/v1/transactions", 503),
            ("GET", "/explorer", 200),
            ("GET", "/page/style.css", 200),
            ("GET", "/page/none.js", 404),
            ("POST", "/explorer", 404),
            ("GET", "/healthz", 404),
            ("GET", "/v1/status", 404),
            ("POST", "/v1/transactions/batch", 404),
        ] {
            let response = send(&app, method, path, Body::empty()).await;
            assert_eq!(response.status(), status, "{method} {path}");
            if status != 200 {
                let kind = &response.headers()["content-type"];
                assert_eq!(kind, "application/problem+json", "{method} {path}");
            }
        }
    }

    #[tokio::test]
    async fn any_page_may_call_the_port_without_credentials() {
        let app = starting();
        let preflight = send(&app, "OPTIONS", "/v1/transactions", Body::empty()).await;
        assert_eq!(preflight.status(), StatusCode::OK);
        let allowed = preflight.headers();
        assert_eq!(allowed["access-control-allow-methods"], "GET,POST");
        assert_eq!(allowed["access-control-allow-headers"], "content-type");

        let error = send(&app, "POST", "/v1/transactions", Body::empty()).await;
        assert_eq!(error.headers()["access-control-expose-headers"], "*");
        for response in [preflight, error] {
            let headers = response.headers();
            assert_eq!(headers["access-control-allow-origin"], "*");
            assert!(!headers.contains_key("access-control-allow-credentials"));
        }
    }

    #[tokio::test]
    async fn body_has_a_limit() {
        let app = starting();
        for (bytes, status) in [
            (PUBLIC_BODY_BYTES_MAX, 503),
            (PUBLIC_BODY_BYTES_MAX + 1, 413),
        ] {
            let known = Body::from(vec![b' '; bytes]);
            let chunked = Body::from_stream(Body::from(vec![b' '; bytes]).into_data_stream());
            for body in [known, chunked] {
                let response = send(&app, "POST", "/v1/transactions", body).await;
                assert_eq!(response.status(), status, "{bytes}");
            }
        }
    }

    #[tokio::test]
    async fn refusal_does_not_wait_for_the_body_and_spares_other_classes() {
        let app = starting();
        let stalled = || {
            let body = Body::from_stream(futures::stream::pending::<std::io::Result<Bytes>>());
            Box::pin(send(&app, "POST", "/v1/proofs/answers", body))
        };
        let mut waiting = Vec::new();
        for _ in 0..PUBLIC_READS.of_prefix.at_once {
            let mut request = stalled();
            assert!(request.as_mut().now_or_never().is_none());
            waiting.push(request);
        }

        let refused = stalled().now_or_never().unwrap();
        assert_eq!(refused.status(), StatusCode::TOO_MANY_REQUESTS);
        assert_eq!(refused.headers()["retry-after"], "1");
        assert_eq!(refused.headers()["access-control-allow-origin"], "*");
        let transaction = send(&app, "POST", "/v1/transactions", Body::empty()).await;
        assert_eq!(transaction.status(), StatusCode::SERVICE_UNAVAILABLE);

        drop(waiting);
        let read = send(&app, "GET", "/v1/genesis", Body::empty()).await;
        assert_eq!(read.status(), StatusCode::SERVICE_UNAVAILABLE);
    }
}
