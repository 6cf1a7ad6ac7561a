//! Request guard: blocks DNS rebinding and cross-origin requests, and enforces concurrency limits.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use futures::FutureExt as _;
use tokio::sync::{Semaphore, SemaphorePermit};
use tracing::{Instrument as _, Span};

use super::problem::ApiError;
use mesh30k_runtime::access::ROUTE_CLASSES;
use mesh30k_runtime::supervise;

const HOSTS: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];
/// The Fetch Metadata header that indicates whether a request is cross-origin. Modern browsers set it on every request,
/// and scripts cannot forge it.
const FETCH_SITE: &str = "sec-fetch-site";
/// Logged request paths are truncated to this many characters.
const LOGGED_PATH_CHARS_MAX: usize = 128;

/// State of the middleware that checks every request before it reaches a handler.
#[derive(Clone)]
pub(super) struct Guard {
    slots: Arc<[Semaphore; ROUTE_CLASSES.len()]>,
}

impl Guard {
    pub(super) fn new() -> Self {
        Self { slots: Arc::new(ROUTE_CLASSES.map(|class| Semaphore::new(class.at_once))) }
    }

    /// Acquires a concurrency permit for a request. Each class of routes has its own limit.
    fn admit(&self, path: &str) -> Result<SemaphorePermit<'_>, ApiError> {
        let found = ROUTE_CLASSES.iter().zip(self.slots.iter()).find(|(class, _)| class.has(path));
        let (class, slots) = found.ok_or_else(ApiError::broken)?;
        let busy = |_| {
            ApiError::unavailable(format!(
                "the node is already serving its limit of {} concurrent requests of this kind; retry later",
                class.at_once
            ))
        };
        slots.try_acquire().map_err(busy)
    }
}

/// Accepts only requests from local programs and from same-origin web pages.
///
/// In a DNS rebinding attack, the `Host` header contains the attacker's domain. `Host` must therefore be a loopback
/// name. Any port is allowed, because a tunnel may listen on a different one.
fn check(headers: &HeaderMap) -> Result<(), ApiError> {
    let mut hosts = headers.get_all(header::HOST).iter();
    let (Some(host), None) = (hosts.next(), hosts.next()) else {
        return Err(ApiError::forbidden("exactly one Host header is required"));
    };
    let Some(port) = host.to_str().ok().and_then(local_port) else {
        return Err(ApiError::forbidden(format!(
            "the Host header is {host:?}, but to prevent DNS rebinding this API accepts only 127.0.0.1, \
             localhost or [::1], on any port; for remote access, forward a port (`ssh -L 7400:127.0.0.1:7400 \
             HOST`) or have a proxy set `Host: localhost`"
        )));
    };
    let is_own = |origin: &HeaderValue| {
        let authority = origin.to_str().ok().and_then(|origin| origin.strip_prefix("http://"));
        authority.and_then(local_port) == Some(port)
    };
    let is_near = |site: &HeaderValue| site == "same-origin" || site == "none";
    if !headers.get_all(header::ORIGIN).iter().all(is_own) || !headers.get_all(FETCH_SITE).iter().all(is_near) {
        return Err(ApiError::forbidden(
            "cross-origin requests are not allowed; enter the address in the browser directly, or use a \
             non-browser client",
        ));
    }
    Ok(())
}

/// Returns the port of `authority` if its host is a loopback name.
fn local_port(authority: &str) -> Option<u16> {
    let port_of = |host: &&str| {
        let name = authority.get(..host.len())?;
        name.eq_ignore_ascii_case(host).then(|| authority.get(host.len()..)).flatten()
    };
    match HOSTS.iter().find_map(port_of)? {
        "" => Some(80),
        port => port.strip_prefix(':')?.parse().ok(),
    }
}

/// Creates a tracing span with a unique request id, the method and the path. The span has error level so that no log
/// filter drops it. The query string is left out because it may hold private data.
fn request_span(request: &Request) -> Span {
    static NEXT_ID: AtomicU64 = AtomicU64::new(1);
    let request_id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
    let path: String = request.uri().path().chars().take(LOGGED_PATH_CHARS_MAX).collect();
    tracing::error_span!("request", request_id, method = %request.method(), path)
}

pub(super) async fn guard(State(guard): State<Guard>, request: Request, next: Next) -> Response {
    if let Err(error) = check(request.headers()) {
        return error.into_response();
    }
    let _place = match guard.admit(request.uri().path()) {
        Ok(place) => place,
        Err(error) => return error.into_response(),
    };
    let span = request_span(&request);
    // Turn a handler panic into a 500 response instead of a closed connection.
    let answer =
        AssertUnwindSafe(supervise::named("api-request", next.run(request))).catch_unwind().instrument(span).await;
    answer.unwrap_or_else(|_| ApiError::broken().into_response())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(header::HeaderName, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(name, value.parse().unwrap());
        }
        headers
    }

    fn allows(pairs: &[(header::HeaderName, &str)]) -> bool {
        check(&headers(pairs)).is_ok()
    }

    #[test]
    fn loopback_hosts_are_allowed_on_any_port() {
        // Port 8400 stands for the local end of an SSH tunnel.
        for host in ["127.0.0.1:7400", "localhost:7400", "LocalHost:8400", "[::1]:7400", "127.0.0.1:8400", "localhost"]
        {
            assert!(allows(&[(header::HOST, host)]), "{host}");
        }
    }

    #[test]
    fn foreign_and_duplicate_host_headers_are_refused() {
        for host in
            ["evil.example:7400", "127.0.0.1:7400.evil.example", "localhost.evil:7400", "127.0.0.1:", "node:7400", ""]
        {
            let refusal = check(&headers(&[(header::HOST, host)])).unwrap_err();
            assert!(format!("{refusal:?}").contains("ssh -L"), "{host}");
        }
        assert!(!allows(&[]));
        assert!(!allows(&[(header::HOST, "127.0.0.1:7400"), (header::HOST, "evil.example")]));
    }

    #[test]
    fn cross_origin_requests_are_refused() {
        let (own, site) = ((header::HOST, "127.0.0.1:7400"), header::HeaderName::from_static(FETCH_SITE));
        assert!(allows(&[own.clone(), (header::ORIGIN, "http://localhost:7400")]));
        assert!(allows(&[(header::HOST, "localhost:8400"), (header::ORIGIN, "http://localhost:8400")]));
        for origin in ["http://evil.example", "null", "https://localhost:7400", "http://localhost:3000"] {
            assert!(!allows(&[own.clone(), (header::ORIGIN, origin)]), "{origin}");
        }
        // Cross-origin image and form requests may have no Origin header.
        for (value, is_allowed) in [("cross-site", false), ("same-site", false), ("same-origin", true), ("none", true)]
        {
            assert_eq!(allows(&[own.clone(), (site.clone(), value)]), is_allowed, "{value}");
        }
    }

    #[test]
    fn long_polls_do_not_block_probes_or_freezes() {
        let guard = Guard::new();
        let fill = |path| std::iter::from_fn(|| guard.admit(path).ok()).collect::<Vec<_>>();
        let waiting = ["/v1/events/7", "/v1/no-class-names-this"].map(fill);
        assert_eq!(waiting.each_ref().map(Vec::len), [1_024, 1_024]);
        assert!(guard.admit("/v1/tasks").is_err());
        assert!(guard.admit("/readyz").is_ok() && guard.admit("/v1/transactions").is_ok());
        drop(waiting);
        assert!(guard.admit("/v1/tasks").is_ok());
    }
}
