//! The accept loop: a bounded number of HTTP/1 connections, with timeouts.
//!
//! At the limit, a new connection replaces the least recently used one, unless that one serves a
//! request with a valid token. Strangers therefore cannot lock out `/healthz` or a freeze, with idle
//! sockets or with slow requests. A request times out only when the client stalls it, so long polls
//! and streams can last.

mod coalesce;
mod connection;
mod stall;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::Router;
use hyper::Request;
use hyper::body::{Body as _, Incoming};
use hyper::header::{CONNECTION, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use mesh30k_runtime::budget::BudgetPermit;
use mesh30k_runtime::telemetry::Metrics;
use mesh30k_runtime::{open_files, supervise};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

pub(crate) use self::coalesce::Coalesced;
pub(crate) use self::connection::Connection;
use self::connection::{EvictionQueue, ResponseBody};
use self::stall::StallTimeout;

/// Maximum number of connections. It exceeds the sum of the limits on requests and streams.
const CONNECTIONS_MAX: u32 = 4_096;
/// Maximum size of a connection's read buffer, and therefore of a request's headers.
const BUFFER_BYTES_MAX: usize = 128 << 10;
/// Pause after a failed `accept`, which usually means that the process has no free file descriptor.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// Time that requests in progress get to finish at shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);

/// The limits of one listener.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    connections_max: u32,
    /// Time within which an idle connection must send the complete headers of a request.
    /// `ApiClient` reuses a connection for up to 15 s, so this leaves 45 s for a client that is
    /// suspended before it sends its request.
    idle: Duration,
    /// Time for which a client may stop sending a request body or reading a response.
    stall: Duration,
    /// Replaces `stall` for blobs, task outputs and tunnels. They need a token, and often pass
    /// through a slow pipe.
    transfer_stall: Duration,
    /// Replaces `stall` for the stdin of a running job, whose producer may be silent for long.
    stdin_stall: Duration,
}

impl Limits {
    /// Returns limits that leave at least half of the process's file descriptors for other uses.
    pub(crate) fn of_process() -> Self {
        Self {
            connections_max: u32::try_from(open_files::limit() / 2)
                .unwrap_or(u32::MAX)
                .clamp(1, CONNECTIONS_MAX),
            idle: Duration::from_secs(60),
            stall: Duration::from_secs(60),
            transfer_stall: Duration::from_secs(3_600),
            stdin_stall: Duration::from_hours(7 * 24),
        }
    }

    /// Returns the limits of a port that is open to the internet. It gets fewer than
    /// `connections_max` connections if the process has few file descriptors.
    pub(crate) fn of_public_port(connections_max: u32) -> Self {
        let time_limit = Duration::from_secs(20);
        let connections_max = (Self::of_process().connections_max / 4).clamp(1, connections_max);
        Self {
            connections_max,
            idle: time_limit,
            stall: time_limit,
            transfer_stall: time_limit,
            stdin_stall: time_limit,
        }
    }

    fn stall_of(&self, path: &str) -> Duration {
        let is_transfer = ["/output", "/live", "/tunnel"]
            .iter()
            .any(|suffix| path.ends_with(suffix));
        if is_stdin(path) {
            self.stdin_stall
        } else if is_transfer || path.contains("/v1/blobs") {
            self.transfer_stall
        } else {
            self.stall
        }
    }
}

fn is_stdin(path: &str) -> bool {
    let rest = path.strip_prefix("/v1/tasks/");
    rest.is_some_and(|rest| rest.ends_with("/stdin"))
}

/// The two ends of a TCP connection. Each of its requests has this extension.
#[derive(Clone, Copy)]
pub(crate) struct SocketPair {
    pub(crate) client: SocketAddr,
    pub(crate) server: SocketAddr,
}

/// Serves `app` until `stop` is cancelled. Counts the connections that it drops at the limit in
/// `metrics`.
pub(crate) async fn serve(
    listener: TcpListener,
    app: Router,
    limits: Limits,
    metrics: Option<Metrics>,
    stop: CancellationToken,
) {
    let count_drop = move || {
        if let Some(metrics) = &metrics {
            metrics.count_drops("api_connections", 1);
        }
    };
    let admit = |_| Some(BudgetPermit::default());
    serve_admitted(listener, app, limits, stop, admit, count_drop).await;
}

/// Like [`serve`], but closes a new connection at once unless `admit` returns a permit for the
/// client's address. The connection holds the permit.
///
/// Calls `count_drop` for each connection that it refuses or evicts.
pub(super) async fn serve_admitted(
    listener: TcpListener,
    app: Router,
    limits: Limits,
    stop: CancellationToken,
    mut admit: impl FnMut(IpAddr) -> Option<BudgetPermit>,
    count_drop: impl Fn(),
) {
    // The connections also stop if this future is dropped.
    let stop = stop.child_token();
    let _stops_on_drop = stop.clone().drop_guard();
    let slots = Arc::new(Semaphore::new(limits.connections_max as usize));
    let evictable = Arc::new(EvictionQueue::default());

    let accept = async {
        loop {
            let (stream, client) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::debug!(%error, "failed to accept an HTTP connection");
                    evictable.evict_oldest();
                    sleep(ACCEPT_RETRY).await;
                    continue;
                }
            };
            let Some(permit) = admit(client.ip()) else {
                count_drop();
                continue;
            };

            if slots.available_permits() == 0 {
                count_drop();
                if !evictable.evict_oldest() {
                    continue;
                }
            }
            // After an eviction, this waits until the evicted socket is closed.
            let Ok(slot) = Arc::clone(&slots).acquire_owned().await else {
                return;
            };

            // With Nagle's algorithm, a streamed body would wait 40 ms for the acknowledgement of
            // its headers.
            let _ = stream.set_nodelay(true);
            let Ok(server) = stream.local_addr() else {
                continue;
            };
            let served = serve_one(
                stream,
                Some(SocketPair { client, server }),
                Connection::new(&evictable, limits.stall),
                app.clone(),
                limits,
                stop.clone(),
            );
            supervise::spawn("api-connection", async move {
                served.await;
                drop((slot, permit));
            });
        }
    };

    tokio::select! {
        biased;
        () = stop.cancelled() => {}
        () = accept => {}
    }

    // Getting every slot back means that all connections have closed.
    drop(listener);
    drop(slots.acquire_many(limits.connections_max).await);
}

/// Serves one connection that does not come from a listener. The caller must limit the number of
/// such connections.
pub(crate) async fn serve_stream(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    app: Router,
    stop: CancellationToken,
) {
    let limits = Limits::of_process();
    serve_one(
        stream,
        None,
        Connection::new(&Arc::default(), limits.stall),
        app,
        limits,
        stop,
    )
    .await;
}

async fn serve_one(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    sockets: Option<SocketPair>,
    connection: Arc<Connection>,
    app: Router,
    limits: Limits,
    stop: CancellationToken,
) {
    let io = TokioIo::new(StallTimeout::new(stream, &connection));
    let evicted = connection.evicted();
    let app = TowerToHyperService::new(app);

    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(Arc::clone(&connection));
        if let Some(sockets) = sockets {
            request.extensions_mut().insert(sockets);
        }
        let busy = connection.begin_request(limits.stall_of(request.uri().path()));
        connection
            .has_unread_body
            .store(!request.body().is_end_stream(), Ordering::Relaxed);
        // A job must get each line at once, and the receiver of its stdin collects nothing.
        let is_urgent = is_stdin(request.uri().path());
        let response = app.call(request.map(|body| {
            let body = StallTimeout::new(body, &connection);
            if is_urgent {
                axum::body::Body::new(body)
            } else {
                axum::body::Body::new(Coalesced::new(body))
            }
        }));
        let connection = Arc::clone(&connection);
        async move {
            let mut response = response.await?;
            // If the request body is unread, hyper may close the connection without notice, and the
            // client's next request would fail. Announce the close.
            if connection.has_unread_body.load(Ordering::Relaxed) {
                response
                    .headers_mut()
                    .insert(CONNECTION, HeaderValue::from_static("close"));
            }
            Ok::<_, Infallible>(response.map(|body| ResponseBody::new(body, busy)))
        }
    });

    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(limits.idle)
        .max_buf_size(BUFFER_BYTES_MAX);
    let mut served = pin!(builder.serve_connection(io, service).with_upgrades());
    tokio::select! {
        // An error concerns only this client.
        _ = served.as_mut() => return,
        () = evicted.cancelled() => return,
        () = stop.cancelled() => {}
    }

    served.as_mut().graceful_shutdown();
    let _ = timeout(SHUTDOWN_GRACE, served).await;
}
