//! Placeholder server that reports startup progress until the real API is available.

use std::io;
use std::net::TcpListener;
use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use mesh30k_api::problem::StartingAnswer;
use mesh30k_api::routes;
use mesh30k_runtime::clock;
use mesh30k_runtime::supervise;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::dashboard;
use super::server::guarded;
use super::status;
use crate::http::connections::{self, Limits};
use crate::http::hosts::AllowedHosts;
use crate::http::problem::{ApiError, PROBLEM_JSON, explain};

/// Handle to the placeholder server and its progress message. Clones share the same state.
#[derive(Clone)]
pub struct Starting(Arc<Inner>);

struct Inner {
    since_us: u64,
    step: Mutex<String>,
    over: CancellationToken,
}

impl Starting {
    /// Serves on a clone of `listener` until [`Self::stop`] is called.
    pub fn serve(listener: &TcpListener, hosts: AllowedHosts, step: &str) -> io::Result<Self> {
        let listener = tokio::net::TcpListener::from_std(listener.try_clone()?)?;
        let over = CancellationToken::new();
        let step = Mutex::new(step.to_owned());
        let starting = Self(Arc::new(Inner {
            since_us: clock::monotonic_us(),
            step,
            over: over.clone(),
        }));

        let routes = dashboard::files()
            .route(routes::LIVENESS.path(), get(status::health))
            .route(routes::PROBLEM.path(), get(explain))
            .fallback(answer);
        let app = guarded(routes.with_state(starting.clone()), hosts);
        supervise::spawn(
            "api-starting",
            connections::serve(listener, app, Limits::of_process(), None, over),
        );
        Ok(starting)
    }

    /// Sets and logs the current startup step.
    pub fn step(&self, step: &str) {
        tracing::info!("starting: {step}");
        step.clone_into(&mut self.0.step.lock());
    }

    /// Stops the placeholder server, so that the real API can take over.
    pub fn stop(&self) {
        self.0.over.cancel();
    }

    fn progress(&self) -> StartingAnswer {
        let step = self.0.step.lock().clone();
        let elapsed_ms = clock::monotonic_us().saturating_sub(self.0.since_us) / 1_000;
        let detail = format!(
            "the node is starting ({}.{} s so far): {step}; retry shortly",
            elapsed_ms / 1_000,
            elapsed_ms % 1_000 / 100
        );
        StartingAnswer {
            problem: ApiError::starting(detail).0,
            state: "starting".to_owned(),
            step,
            elapsed_ms,
        }
    }
}

async fn answer(State(starting): State<Starting>) -> Response {
    let body = serde_json::to_vec(&starting.progress()).unwrap_or_default();
    let mut response = (StatusCode::SERVICE_UNAVAILABLE, body).into_response();
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(PROBLEM_JSON));
    response
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{SocketAddr, TcpStream};
    use std::time::Duration;

    use axum::Router;
    use mesh30k_api::problem::{Problem, STARTING};

    use super::*;

    fn ask(address: SocketAddr, path: &str) -> (String, String) {
        let mut stream = TcpStream::connect(address).unwrap();
        stream
            .set_read_timeout(Some(Duration::from_secs(20)))
            .unwrap();
        write!(
            stream,
            "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n"
        )
        .unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        (head.to_ascii_lowercase(), body.to_owned())
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn reports_startup_step_then_releases_listener() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let starting =
            Starting::serve(&listener, AllowedHosts::default(), "opening the database").unwrap();
        assert_eq!(ask(address, "/healthz").1, "ok\n");
        for path in ["/readyz", "/v1/status", "/nowhere"] {
            let (head, body) = ask(address, path);
            assert!(
                head.starts_with("http/1.1 503") && head.contains("application/problem+json"),
                "{head}"
            );
            let answer: StartingAnswer = serde_json::from_str(&body).unwrap();
            assert_eq!(
                (answer.state.as_str(), answer.step.as_str()),
                ("starting", "opening the database")
            );
            let problem: Problem = serde_json::from_str(&body).unwrap();
            assert_eq!((problem.kind.as_str(), problem.status), (STARTING, 503));
            assert!(
                problem.detail.contains("opening the database"),
                "{}",
                problem.detail
            );
        }
        starting.step("reading the ledger");
        assert!(ask(address, "/v1/status").1.contains("reading the ledger"));
        starting.stop();
        let routes = Router::new().route("/v1/status", get(async || "here"));
        let app = guarded(routes, AllowedHosts::default());
        let next = tokio::net::TcpListener::from_std(listener).unwrap();
        supervise::spawn(
            "api",
            connections::serve(
                next,
                app,
                Limits::of_process(),
                None,
                CancellationToken::new(),
            ),
        );
        // The placeholder server may still accept a connection while it shuts down.
        while ask(address, "/v1/status").1 != "here" {
            tokio::task::yield_now().await;
        }
    }
}
