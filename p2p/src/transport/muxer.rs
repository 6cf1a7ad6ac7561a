//! A stream multiplexer wrapper that fails the streams of a closed connection.
//!
//! Yamux wakes its streams when a connection breaks, but not when this node closes it. A task that
//! waits on such a stream would wait forever, and would keep what it holds, such as one of the
//! peer's stream slots on a lane.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::{AsyncRead, AsyncWrite};
use libp2p::core::muxing::{StreamMuxer, StreamMuxerBox, StreamMuxerEvent, SubstreamBox};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// A multiplexer whose streams stop waiting once it is dropped.
pub(crate) struct Muxer {
    inner: StreamMuxerBox,
    closed: CancellationToken,
}

impl Muxer {
    pub(crate) fn wrap(inner: StreamMuxerBox) -> StreamMuxerBox {
        StreamMuxerBox::new(Self {
            inner,
            closed: CancellationToken::new(),
        })
    }

    fn substream(&self, inner: SubstreamBox) -> Substream {
        let closed = || Box::pin(self.closed.clone().cancelled_owned());
        Substream {
            inner,
            read_closed: closed(),
            write_closed: closed(),
        }
    }
}

impl Drop for Muxer {
    fn drop(&mut self) {
        self.closed.cancel();
    }
}

impl StreamMuxer for Muxer {
    type Substream = Substream;
    type Error = io::Error;

    fn poll_inbound(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<Substream>> {
        let this = self.get_mut();
        Pin::new(&mut this.inner)
            .poll_inbound(cx)
            .map_ok(|stream| this.substream(stream))
    }

    fn poll_outbound(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<Substream>> {
        let this = self.get_mut();
        Pin::new(&mut this.inner)
            .poll_outbound(cx)
            .map_ok(|stream| this.substream(stream))
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().inner).poll_close(cx)
    }

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<StreamMuxerEvent>> {
        StreamMuxer::poll(Pin::new(&mut self.get_mut().inner), cx)
    }
}

type Closed = Pin<Box<WaitForCancellationFutureOwned>>;

/// A stream of a [`Muxer`]. Each direction has its own waker, because two tasks may share the
/// stream.
pub(crate) struct Substream {
    inner: SubstreamBox,
    read_closed: Closed,
    write_closed: Closed,
}

/// Polls `operation`, and fails it if it would wait on a closed connection. Buffered data can still
/// be read.
fn unless_closed<T>(
    closed: &mut Closed,
    cx: &mut Context<'_>,
    operation: impl FnOnce(&mut Context<'_>) -> Poll<io::Result<T>>,
) -> Poll<io::Result<T>> {
    // This check comes first, so that data which arrives just before the close is not lost.
    let is_closed = Future::poll(closed.as_mut(), cx).is_ready();
    match operation(cx) {
        Poll::Pending if is_closed => Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into())),
        polled => polled,
    }
}

impl AsyncRead for Substream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let Self {
            inner, read_closed, ..
        } = self.get_mut();
        unless_closed(read_closed, cx, |cx| Pin::new(inner).poll_read(cx, buffer))
    }
}

impl AsyncWrite for Substream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Self {
            inner,
            write_closed,
            ..
        } = self.get_mut();
        unless_closed(write_closed, cx, |cx| {
            Pin::new(inner).poll_write(cx, buffer)
        })
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self {
            inner,
            write_closed,
            ..
        } = self.get_mut();
        unless_closed(write_closed, cx, |cx| Pin::new(inner).poll_flush(cx))
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self {
            inner,
            write_closed,
            ..
        } = self.get_mut();
        unless_closed(write_closed, cx, |cx| Pin::new(inner).poll_close(cx))
    }
}
