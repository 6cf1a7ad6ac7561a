//! Coalescing of a request body's frames, so that a limit on its bytes also bounds its memory.
//!
//! Each of hyper's frames keeps a whole read buffer alive. A handler that collects a body would
//! otherwise hold several KiB for each byte that the client sends in its own packet.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::{Bytes, HttpBody};
use hyper::body::{Frame, SizeHint};

/// Minimum size of each frame but the last.
const FRAME_BYTES_MIN: usize = 4 << 10;

/// Wraps a request body, and copies its data into frames that own only their bytes. Trailers are
/// dropped.
pub(crate) struct Coalesced<B> {
    inner: B,
    pending: Vec<u8>,
    has_ended: bool,
}

impl<B> Coalesced<B> {
    pub(crate) const fn new(inner: B) -> Self {
        Self {
            inner,
            pending: Vec::new(),
            has_ended: false,
        }
    }
}

impl<B: HttpBody<Data = Bytes> + Unpin> HttpBody for Coalesced<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = self.get_mut();
        while !this.has_ended && this.pending.len() < FRAME_BYTES_MIN {
            match ready!(Pin::new(&mut this.inner).poll_frame(context)) {
                Some(Ok(frame)) => this
                    .pending
                    .extend_from_slice(&frame.into_data().unwrap_or_default()),
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => this.has_ended = true,
            }
        }

        if this.pending.is_empty() {
            return Poll::Ready(None);
        }
        let data = std::mem::take(&mut this.pending).into_boxed_slice();
        Poll::Ready(Some(Ok(Frame::data(Bytes::from(data)))))
    }

    fn is_end_stream(&self) -> bool {
        self.pending.is_empty() && (self.has_ended || self.inner.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        let pending_bytes = self.pending.len() as u64;
        let unread = self.inner.size_hint();
        let mut hint = SizeHint::new();
        hint.set_lower(unread.lower().saturating_add(pending_bytes));
        if let Some(upper) = unread.upper() {
            hint.set_upper(upper.saturating_add(pending_bytes));
        }
        hint
    }
}
