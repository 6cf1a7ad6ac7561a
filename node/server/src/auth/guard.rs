//! Request guard: checks the host and origin of every request, and enforces concurrency limits.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use futures::FutureExt as _;
use mesh30k_api::permissions::Permission;
use mesh30k_runtime::access::ROUTE_CLASSES;
use mesh30k_runtime::supervise;
use tokio::sync::{Semaphore, SemaphorePermit};
use tracing::{Instrument as _, Span};

use super::permission_of;
use crate::http::cors::allowed_origin;
use crate::http::hosts::AllowedHosts;
use crate::http::problem::ApiError;

/// Logged request paths are truncated to this many characters.
const LOGGED_PATH_CHARS_MAX: usize = 128;

/// State of the middleware that checks every request before it reaches a handler.
#[derive(Clone)]
pub(crate) struct Guard {
    slots: Arc<[Semaphore; ROUTE_CLASSES.len()]>,
    hosts: Arc<AllowedHosts>,
}

impl Guard {
    pub(crate) fn new(hosts: AllowedHosts) -> Self {
        Self {
            slots: Arc::new(ROUTE_CLASSES.map(|class| Semaphore::new(class.at_once))),
            hosts: Arc::new(hosts),
        }
    }

    /// Checks the host and the origin. The dashboard's files are public, so any site may link to
    /// them, and the page can load and show why its other requests are refused.
    fn check(&self, request: &Request) -> Result<(), ApiError> {
        self.hosts.check_host(request.headers())?;
        if permission_of(request) == Permission::Public
            || allowed_origin(&self.hosts, request).is_some()
        {
            return Ok(());
        }
        self.hosts.check_origin(request.headers())
    }

    /// Acquires a concurrency permit for a request. Each class of routes has its own limit.
    fn admit(&self, path: &str) -> Result<SemaphorePermit<'_>, ApiError> {
        let matched = ROUTE_CLASSES
            .iter()
            .zip(self.slots.iter())
            .find(|(class, _)| class.has(path));
        let (class, slots) = matched.ok_or_else(ApiError::broken)?;
        let busy = |_| {
            ApiError::unavailable(format!(
                "the node is already serving its limit of {} concurrent requests of this kind; \
                 retry later",
                class.at_once
            ))
        };
        slots.try_acquire().map_err(busy)
    }
}

/// Creates a tracing span with a unique request id, the method and the path. The span has error
/// level so that no log filter drops it. The query string is left out because it may hold private
/// data.
fn request_span(request: &Request) -> Span {
    static NEXT_ID: AtomicU64 = AtomicU64::new(1);
    let request_id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
    let path: String = request
        .uri()
        .path()
        .chars()
        .take(LOGGED_PATH_CHARS_MAX)
        .collect();
    tracing::error_span!("request", request_id, method = %request.method(), path)
}

pub(crate) async fn guard(State(guard): State<Guard>, request: Request, next: Next) -> Response {
    if let Err(error) = guard.check(&request) {
        return error.into_response();
    }
    let _permit = match guard.admit(request.uri().path()) {
        Ok(permit) => permit,
        Err(error) => return error.into_response(),
    };
    let span = request_span(&request);
    // Turn a handler panic into a 500 response instead of a closed connection.
    let response = AssertUnwindSafe(supervise::named("api-request", next.run(request)))
        .catch_unwind()
        .instrument(span)
        .await;
    response.unwrap_or_else(|_| ApiError::broken().into_response())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_sites_may_link_to_the_dashboard_but_not_to_the_api() {
        let allows = |path: &str| {
            let request = Request::get(path)
                .header("host", "localhost")
                .header("sec-fetch-site", "cross-site");
            Guard::new(AllowedHosts::default())
                .check(&request.body(axum::body::Body::empty()).unwrap())
                .is_ok()
        };
        assert!(allows("/") && allows("/page/main.js") && !allows("/v1/status"));
    }

    #[test]
    fn long_polls_do_not_block_probes_or_freezes() {
        let guard = Guard::new(AllowedHosts::default());
        let fill = |path| std::iter::from_fn(|| guard.admit(path).ok()).collect::<Vec<_>>();
        let waiting = ["/v1/events/7", "/v1/no-class-names-this"].map(fill);
        assert_eq!(waiting.each_ref().map(Vec::len), [1_024, 1_024]);
        assert!(guard.admit("/v1/tasks").is_err());
        assert!(guard.admit("/readyz").is_ok() && guard.admit("/v1/transactions").is_ok());
        drop(waiting);
        assert!(guard.admit("/v1/tasks").is_ok());
    }
}
