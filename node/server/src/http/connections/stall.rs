//! Timeouts for clients that stop sending a request body or stop reading a response.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use axum::body::{Bytes, HttpBody};
use hyper::body::{Frame, Incoming, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use super::connection::Connection;

/// Wraps a socket or a request body. A write to the socket or a read from the body fails if it
/// makes no progress for the connection's stall limit.
pub(super) struct StallTimeout<T> {
    inner: T,
    connection: Arc<Connection>,
    timer: Option<Pin<Box<Sleep>>>,
}

impl<T> StallTimeout<T> {
    pub(super) fn new(inner: T, connection: &Arc<Connection>) -> Self {
        Self {
            inner,
            connection: Arc::clone(connection),
            timer: None,
        }
    }

    fn enforce_timeout<R>(
        &mut self,
        context: &mut Context<'_>,
        progress: Poll<R>,
    ) -> Poll<io::Result<R>> {
        if let Poll::Ready(result) = progress {
            self.timer = None;
            return Poll::Ready(Ok(result));
        }
        let limit = self.connection.stall_limit();
        ready!(
            self.timer
                .get_or_insert_with(|| Box::pin(sleep(limit)))
                .as_mut()
                .poll(context)
        );
        let reason = format!("the client sent or read nothing for {} s", limit.as_secs());
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, reason)))
    }
}

impl HttpBody for StallTimeout<Incoming> {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let progress = Pin::new(&mut self.inner).poll_frame(context);
        if matches!(progress, Poll::Ready(None)) || self.inner.is_end_stream() {
            self.connection
                .has_unread_body
                .store(false, Ordering::Relaxed);
        }
        self.enforce_timeout(context, progress)
            .map(|result| match result {
                Ok(frame) => frame.map(|frame| frame.map_err(io::Error::other)),
                Err(stalled) => Some(Err(stalled)),
            })
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

/// Socket reads have no timeout, because hyper also reads during a long poll, to detect a
/// disconnect.
impl<S: AsyncRead + Unpin> AsyncRead for StallTimeout<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for StallTimeout<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let progress = Pin::new(&mut self.inner).poll_write_vectored(context, slices);
        self.enforce_timeout(context, progress)
            .map(|result| result?)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}
