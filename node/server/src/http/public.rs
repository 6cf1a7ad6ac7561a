//! A static file server for a port that is open to the internet.
//!
//! It serves a few files from memory, and has no access to the node's state, so a request causes no
//! work in the node. Each connection carries one request. A rate limit on connections per address
//! prefix therefore also bounds the traffic.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::{Method, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use mesh30k_ledger::types::TimeMs;
use mesh30k_p2p::{AddressPrefix, Multiaddr};
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::telemetry::public_port;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::connections::{Limits, serve_admitted};

/// Length of a window of the rate limit.
const WINDOW_MS: u64 = 60_000;
/// Maximum number of connections from one address prefix in a window. A view of the status page
/// takes four, and then twelve in each window while its tab is visible.
const CONNECTIONS_PER_PREFIX: u32 = 240;
/// Maximum number of address prefixes in a window.
const PREFIXES_MAX: usize = 65_536;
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

/// Serves `files` to anyone. The future never completes.
pub async fn serve_public(listener: TcpListener, files: PublicFiles) {
    let app = Router::new().fallback(answer).with_state(files);
    let mut rate_limit = PrefixRateLimit::starting_at(monotonic());
    let admit = move |client: IpAddr| rate_limit.admit(monotonic(), client);
    let count_drop = || public_port::DROPPED.inc();
    serve_admitted(
        listener,
        app,
        Limits::of_public_port(),
        CancellationToken::new(),
        admit,
        count_drop,
    )
    .await;
}

async fn answer(State(files): State<PublicFiles>, method: Method, uri: Uri) -> Response {
    public_port::REQUESTS.inc();
    let name = match uri.path().trim_start_matches('/') {
        "" => INDEX,
        name => name,
    };

    let refusal = |status: StatusCode, text: &'static str| {
        (status, TEXT, Bytes::from_static(text.as_bytes()))
    };
    let is_read = method == Method::GET || method == Method::HEAD;
    let (status, media_type, body) = match files.get(name) {
        _ if !is_read => refusal(
            StatusCode::METHOD_NOT_ALLOWED,
            "This port serves only GET and HEAD.\n",
        ),
        Some(body) => (StatusCode::OK, media_type_of(name), body),
        None if name == INDEX => refusal(
            StatusCode::SERVICE_UNAVAILABLE,
            "The node is starting. Try again soon.\n",
        ),
        None => refusal(
            StatusCode::NOT_FOUND,
            "This port serves only / and /network.json.\n",
        ),
    };

    let headers = [
        (header::CONTENT_TYPE, media_type),
        (header::CACHE_CONTROL, "no-cache"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CONNECTION, "close"),
    ];
    (status, headers, body).into_response()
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

/// A fixed-window rate limit on the connections of each address prefix.
struct PrefixRateLimit {
    window_start: TimeMs,
    connections: BTreeMap<AddressPrefix, u32>,
}

impl PrefixRateLimit {
    const fn starting_at(window_start: TimeMs) -> Self {
        Self {
            window_start,
            connections: BTreeMap::new(),
        }
    }

    fn admit(&mut self, now: TimeMs, client: IpAddr) -> bool {
        // Exempt a reverse proxy on this machine. It forwards many clients, and has its own limits.
        if client.to_canonical().is_loopback() {
            return true;
        }

        if now.since_ms(self.window_start) >= WINDOW_MS {
            *self = Self::starting_at(now);
        }
        let prefix = AddressPrefix::of(&Multiaddr::from(client));
        if self.connections.len() >= PREFIXES_MAX && !self.connections.contains_key(&prefix) {
            return false;
        }

        let connections = self.connections.entry(prefix).or_default();
        *connections = connections.saturating_add(1);
        *connections <= CONNECTIONS_PER_PREFIX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_from_one_prefix_does_not_lock_out_others() {
        let mut rate_limit = PrefixRateLimit::starting_at(TimeMs(0));
        let neighbours = (0..=u8::MAX)
            .cycle()
            .take(1_000)
            .map(|host| IpAddr::from([192, 0, 2, host]));
        assert_eq!(
            neighbours
                .filter(|client| rate_limit.admit(TimeMs(1), *client))
                .count(),
            240
        );
        assert!(rate_limit.admit(TimeMs(2), IpAddr::from([198, 51, 100, 1])));
        assert!(!rate_limit.admit(TimeMs(59_999), IpAddr::from([192, 0, 2, 1])));
        assert!(rate_limit.admit(TimeMs(60_000), IpAddr::from([192, 0, 2, 1])));
    }
}
