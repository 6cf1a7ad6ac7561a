//! Who may ask: programs on this machine that know whom they ask, a bounded number at a time.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use futures::FutureExt as _;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::problem::ApiError;
use mesh30k_runtime::access::ROUTE_CLASSES;
use mesh30k_runtime::supervise;

const HOSTS: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];
/// What every browser of today says of each request, and no page can change: how near the page is that makes it.
const FETCH_SITE: &str = "sec-fetch-site";

/// Looks at every request before anything else does.
#[derive(Clone)]
pub(super) struct Guard {
    places: Arc<[Semaphore; ROUTE_CLASSES.len()]>,
}

impl Guard {
    pub(super) fn new() -> Self {
        Self { places: Arc::new(ROUTE_CLASSES.map(|class| Semaphore::new(class.at_once))) }
    }

    /// A place among those of the path's class.
    fn admit(&self, path: &str) -> Result<SemaphorePermit<'_>, ApiError> {
        let found = ROUTE_CLASSES.iter().zip(self.places.iter()).find(|(class, _)| class.has(path));
        let (class, places) = found.ok_or_else(ApiError::broken)?;
        let busy = |_| ApiError::unavailable(format!("{} such requests are being served; try again", class.at_once));
        places.try_acquire().map_err(busy)
    }
}

/// Whether a program on this machine asks, and no page of a browser but one that came from here. A page whose name was made to point here
/// (DNS rebinding) asks under that name; a tunnel ends at a port of its own, so that any port is as good as another.
fn check(headers: &HeaderMap) -> Result<(), ApiError> {
    let mut hosts = headers.get_all(header::HOST).iter();
    let (Some(host), None) = (hosts.next(), hosts.next()) else {
        return Err(ApiError::forbidden("exactly one Host header is needed"));
    };
    let Some(port) = host.to_str().ok().and_then(local_port) else {
        return Err(ApiError::forbidden(format!(
            "the Host header names {host:?}; this API answers only as 127.0.0.1, localhost or [::1], at any port, so that no web page can ask \
             it: from elsewhere forward a port (`ssh -L 7400:127.0.0.1:7400 HOST`), or let a proxy set `Host: localhost`"
        )));
    };
    let is_own = |origin: &HeaderValue| {
        let authority = origin.to_str().ok().and_then(|origin| origin.strip_prefix("http://"));
        authority.and_then(local_port) == Some(port)
    };
    let is_near = |site: &HeaderValue| site == "same-origin" || site == "none";
    if !headers.get_all(header::ORIGIN).iter().all(is_own) || !headers.get_all(FETCH_SITE).iter().all(is_near) {
        return Err(ApiError::forbidden(
            "pages of other origins may not ask this API; type its address, or use a program",
        ));
    }
    Ok(())
}

/// The port of an authority that names this machine.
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

pub(super) async fn guard(State(guard): State<Guard>, request: Request, next: Next) -> Response {
    if let Err(error) = check(request.headers()) {
        return error.into_response();
    }
    let _place = match guard.admit(request.uri().path()) {
        Ok(place) => place,
        Err(error) => return error.into_response(),
    };
    // Whoever asked is told, instead of finding the connection closed.
    let answer = AssertUnwindSafe(supervise::named("api-request", next.run(request))).catch_unwind().await;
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
    fn this_machine_under_its_own_names_may_ask_at_any_port() {
        // 8400 is the end of a tunnel.
        for host in ["127.0.0.1:7400", "localhost:7400", "LocalHost:8400", "[::1]:7400", "127.0.0.1:8400", "localhost"]
        {
            assert!(allows(&[(header::HOST, host)]), "{host}");
        }
    }

    #[test]
    fn rebound_names_and_doubled_headers_are_refused_with_a_way_out() {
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
    fn pages_of_other_origins_may_not_ask_whatever_they_say_or_leave_out() {
        let (own, site) = ((header::HOST, "127.0.0.1:7400"), header::HeaderName::from_static(FETCH_SITE));
        assert!(allows(&[own.clone(), (header::ORIGIN, "http://localhost:7400")]));
        assert!(allows(&[(header::HOST, "localhost:8400"), (header::ORIGIN, "http://localhost:8400")]));
        for origin in ["http://evil.example", "null", "https://localhost:7400", "http://localhost:3000"] {
            assert!(!allows(&[own.clone(), (header::ORIGIN, origin)]), "{origin}");
        }
        // A picture or a form of another page comes without an origin.
        for (value, is_allowed) in [("cross-site", false), ("same-site", false), ("same-origin", true), ("none", true)]
        {
            assert_eq!(allows(&[own.clone(), (site.clone(), value)]), is_allowed, "{value}");
        }
    }

    #[test]
    fn requests_that_wait_keep_out_neither_probes_nor_a_freeze() {
        let guard = Guard::new();
        let fill = |path| std::iter::from_fn(|| guard.admit(path).ok()).collect::<Vec<_>>();
        let waiting = ["/v1/events/7", "/v1/no-class-names-this"].map(fill);
        assert_eq!(waiting.each_ref().map(Vec::len), [1_024, 1_024]);
        assert!(guard.admit("/v1/tasks/dispatch").is_err());
        assert!(guard.admit("/readyz").is_ok() && guard.admit("/v1/transactions").is_ok());
        drop(waiting);
        assert!(guard.admit("/v1/tasks/dispatch").is_ok());
    }
}
