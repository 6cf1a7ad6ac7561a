//! Least-recently-used eviction of the connections that serve no authenticated request.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use hyper::body::{Frame, SizeHint};
use parking_lot::{Mutex, MutexGuard};
use tokio_util::sync::CancellationToken;

/// The unprotected connections of a listener, least recently used first.
#[derive(Default)]
pub(super) struct EvictionQueue {
    last_position: AtomicU64,
    connections: Mutex<BTreeMap<u64, CancellationToken>>,
}

impl EvictionQueue {
    /// Closes the least recently used connection. Returns false if all are protected.
    pub(super) fn evict_oldest(&self) -> bool {
        let oldest = self.connections().pop_first();
        oldest.map(|(_, evicted)| evicted.cancel()).is_some()
    }

    fn connections(&self) -> MutexGuard<'_, BTreeMap<u64, CancellationToken>> {
        self.connections.lock()
    }
}

/// The state of one connection.
pub(crate) struct Connection {
    queue: Arc<EvictionQueue>,
    /// The connection's latest key in the queue. Keys are never reused.
    position: AtomicU64,
    evicted: CancellationToken,
    stall_limit: Mutex<Duration>,
    /// Whether a part of the current request's body has not been read.
    pub(super) has_unread_body: AtomicBool,
}

impl Connection {
    /// Registers a new, idle connection.
    pub(super) fn new(queue: &Arc<EvictionQueue>, stall_limit: Duration) -> Arc<Self> {
        let connection = Self {
            queue: Arc::clone(queue),
            position: AtomicU64::new(0),
            evicted: CancellationToken::new(),
            stall_limit: Mutex::new(stall_limit),
            has_unread_body: AtomicBool::new(false),
        };
        connection.enter_queue();
        Arc::new(connection)
    }

    /// Returns a token that is cancelled when the connection must close.
    pub(super) fn evicted(&self) -> CancellationToken {
        self.evicted.clone()
    }

    /// Returns how long the client may stall the current request.
    pub(super) fn stall_limit(&self) -> Duration {
        *self.stall_limit.lock()
    }

    /// Starts a request, which lasts until the returned guard is dropped.
    pub(super) fn begin_request(self: &Arc<Self>, stall_limit: Duration) -> Busy {
        *self.stall_limit.lock() = stall_limit;
        self.enter_queue();
        Busy(Arc::clone(self))
    }

    /// Protects the connection from eviction until the current request ends.
    pub(crate) fn protect(&self) {
        self.leave_queue();
    }

    fn enter_queue(&self) {
        self.leave_queue();
        let position = self.queue.last_position.fetch_add(1, Ordering::Relaxed) + 1;
        self.position.store(position, Ordering::Relaxed);
        self.queue.connections().insert(position, self.evicted());
    }

    fn leave_queue(&self) {
        self.queue
            .connections()
            .remove(&self.position.load(Ordering::Relaxed));
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.leave_queue();
    }
}

/// Guard that ends a request's protection from eviction.
pub(super) struct Busy(Arc<Connection>);

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.enter_queue();
    }
}

/// A response body that keeps its connection busy until the body ends.
pub(super) struct ResponseBody {
    body: Body,
    _busy: Busy,
}

impl ResponseBody {
    pub(super) const fn new(body: Body, busy: Busy) -> Self {
        Self { body, _busy: busy }
    }
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
