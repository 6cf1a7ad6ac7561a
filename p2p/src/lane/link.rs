//! A framed stream. One task polls both directions, so that neither can block the other.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::{AsyncRead, AsyncWrite};

use super::buffer_budget::{BufferBudget, BufferReservation};
use super::frame::{Decoder, Encoder, Frame, FrameError, Kind};
use super::progress::SharedProgress;
use super::shared_buffers::StreamProgress;
use super::stall_timer::StallTimer;
use crate::clock;
use crate::peers::remote::Remote;

/// Write buffer high watermark. Above it, no new work is accepted. This backpressure bounds memory
/// use.
pub(crate) const HIGH_WATER_BYTES: usize = 64 << 10;
/// Bounds on the size of one read. The buffer is written only as data arrives, so announcing a
/// large frame occupies no more physical memory than this.
const READ_BYTES_MIN: usize = 4 << 10;
const READ_BYTES_MAX: usize = 64 << 10;

/// Frames above this size need a buffer reservation before their body is read.
const SMALL_FRAME_BYTES: usize = 64 << 10;
/// Minimum assumed bandwidth. The frame timeout is extended by the frame's transfer time at this
/// rate.
const SLOWEST_BYTES_PER_S: usize = 64 << 10;
/// A peer must read this much, or all that is queued, within each stall timeout. Otherwise it could
/// hold its buffers forever by reading single bytes.
const PROGRESS_BYTES: usize = 64 << 10;

/// The reason why a stream ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    #[error("stream failed")]
    Io(#[source] io::Error),
    #[error("stream ended between frames")]
    Ended,
    #[error("stream ended in the middle of a frame")]
    Truncated,
    #[error("malformed frame")]
    Garbage(#[source] FrameError),
    #[error("the peer stopped reading or did not finish its frame")]
    Stalled,
    #[error("frame of {bytes} bytes exceeds the peer's remaining buffer budget")]
    OverBudget { bytes: usize },
    #[error("the stream was slow, and another peer needed its buffers")]
    Preempted,
}

/// A framed stream.
pub(crate) struct Link<S> {
    stream: S,
    decoder: Decoder,
    encoder: Encoder,
    unflushed: bool,
    /// The budget and the peer to charge for large incoming frames. `None` on outbound streams,
    /// because they receive only responses to this node's requests.
    budget: Option<(BufferBudget, Arc<StreamProgress>, Remote)>,
    reservation: Option<BufferReservation>,
    /// Tells the requests of an outbound stream that responses are arriving.
    requests: Option<SharedProgress>,
    stall_timeout: Duration,
    until_written: StallTimer,
    /// The bytes written since `until_written` was last renewed.
    progress_bytes: usize,
    until_framed: StallTimer,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Link<S> {
    /// Wraps a stream. `stall_timeout` limits both the time without write progress and the time to
    /// receive a small frame.
    pub(crate) fn new(stream: S, max_body_bytes: usize, stall_timeout: Duration) -> Self {
        Self {
            stream,
            decoder: Decoder::new(max_body_bytes),
            encoder: Encoder::default(),
            unflushed: false,
            budget: None,
            reservation: None,
            requests: None,
            stall_timeout,
            until_written: StallTimer::default(),
            progress_bytes: 0,
            until_framed: StallTimer::default(),
        }
    }

    /// Charges large incoming frames to the peer's buffer budget. Used for streams that carry
    /// unsolicited frames.
    pub(super) fn with_budget(
        self,
        buffers: BufferBudget,
        progress: Arc<StreamProgress>,
        remote: Remote,
    ) -> Self {
        Self {
            budget: Some((buffers, progress, remote)),
            ..self
        }
    }

    pub(super) fn reporting_to(self, requests: SharedProgress) -> Self {
        Self {
            requests: Some(requests),
            ..self
        }
    }

    pub(crate) fn stream(&self) -> &S {
        &self.stream
    }

    pub(crate) fn push(&mut self, kind: Kind, id: u64, body: Bytes) {
        self.encoder.push(kind, id, body);
    }

    /// Returns whether the write buffer is below the high watermark.
    pub(crate) fn has_capacity(&self) -> bool {
        self.encoder.bytes() < HIGH_WATER_BYTES
    }

    /// Writes and flushes the queued frames. Completes when all are written, or fails if the peer
    /// stops reading.
    pub(crate) fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), LinkError>> {
        match self.poll_write_all(cx) {
            Poll::Ready(written) => {
                self.until_written.renew();
                self.progress_bytes = 0;
                Poll::Ready(written.map_err(LinkError::Io))
            }
            Poll::Pending if self.until_written.poll_is_over(cx, self.stall_timeout) => {
                Poll::Ready(Err(LinkError::Stalled))
            }
            Poll::Pending => Poll::Pending,
        }
    }

    fn poll_write_all(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(chunk) = self.encoder.chunk() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(cx, chunk))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.encoder.advance(written);
            self.record_progress(written);

            self.progress_bytes = self.progress_bytes.saturating_add(written);
            if self.progress_bytes >= PROGRESS_BYTES {
                self.until_written.renew();
                self.progress_bytes = 0;
            }
            self.unflushed = true;
        }

        if self.unflushed {
            ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
            self.unflushed = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Polls for the next frame.
    pub(crate) fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Result<Frame, LinkError>> {
        loop {
            match self.decoder.decode() {
                Ok(Some(frame)) => {
                    self.reservation = None;
                    self.until_framed.renew();
                    return Poll::Ready(Ok(frame));
                }
                Ok(None) => {}
                Err(error) => return Poll::Ready(Err(LinkError::Garbage(error))),
            }

            if !self.reserve_for_frame() {
                return Poll::Ready(Err(LinkError::OverBudget {
                    bytes: self.decoder.frame_bytes(),
                }));
            }

            // A buffer that grew in steps would be copied at each. The last read of a frame may
            // reach into the next one.
            let missing = self.decoder.missing();
            let buffer = self.decoder.buffer_mut();
            if missing > READ_BYTES_MIN {
                buffer.reserve(missing.saturating_add(READ_BYTES_MIN));
            }

            let want = missing.clamp(READ_BYTES_MIN, READ_BYTES_MAX);
            let start = buffer.len();
            buffer.resize(start.saturating_add(want), 0);
            let space = buffer.get_mut(start..).unwrap_or_default();
            let read = Pin::new(&mut self.stream).poll_read(cx, space);
            let got = match &read {
                Poll::Ready(Ok(got)) => *got,
                _ => 0,
            };
            buffer.truncate(start.saturating_add(got));

            // On an outbound stream, restart the frame timeout on progress. A response holds no
            // buffer budget, and may share a slow link with other traffic.
            if self.budget.is_none() && buffer.len() / PROGRESS_BYTES > start / PROGRESS_BYTES {
                self.until_framed.renew();
            }
            self.record_progress(got);
            if got > 0
                && let Some(requests) = &self.requests
            {
                requests.lock().on_received(clock::now(), got);
            }

            // An unfinished frame must arrive within a timeout that grows with its size.
            if read.is_pending() && !self.decoder.is_empty() {
                let more_s = self.decoder.frame_bytes() / SLOWEST_BYTES_PER_S;
                let frame_timeout = self.stall_timeout.saturating_add(Duration::from_secs(
                    u64::try_from(more_s).unwrap_or(u64::MAX),
                ));
                if self.until_framed.poll_is_over(cx, frame_timeout) {
                    return Poll::Ready(Err(LinkError::Stalled));
                }
            }

            match ready!(read) {
                Ok(0) if self.decoder.is_empty() => return Poll::Ready(Err(LinkError::Ended)),
                Ok(0) => return Poll::Ready(Err(LinkError::Truncated)),
                Ok(_) => {}
                Err(error) => return Poll::Ready(Err(LinkError::Io(error))),
            }
        }
    }
}

impl<S> Link<S> {
    fn record_progress(&self, bytes: usize) {
        if let Some((_, progress, _)) = &self.budget {
            progress.advance(bytes);
        }
    }

    /// Reserves buffer space for a large frame once its length is known. Returns `false` if the
    /// budget is exhausted.
    fn reserve_for_frame(&mut self) -> bool {
        let bytes = self.decoder.frame_bytes();
        if bytes <= SMALL_FRAME_BYTES || self.reservation.is_some() {
            return true;
        }
        let Some((buffers, progress, remote)) = &self.budget else {
            return true;
        };
        self.reservation = buffers.reserve(progress, remote, bytes);
        self.reservation.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::poll_fn;
    use tokio_util::compat::TokioAsyncReadCompatExt;

    const TIMEOUT: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn frames_keep_order_through_small_pipe() {
        let (left, right) = tokio::io::duplex(300);
        let mut left = Link::new(left.compat(), 1 << 20, TIMEOUT);
        let mut right = Link::new(right.compat(), 1 << 20, TIMEOUT);
        let sizes = [0_usize, 1, 5000, 100_000, 3, 1 << 20];
        for (id, size) in (0_u64..).zip(sizes) {
            left.push(Kind::Request, id, Bytes::from(vec![1; size]));
        }
        let write = async { poll_fn(|cx| left.poll_drain(cx)).await.unwrap() };
        let read = async {
            for (id, size) in (0_u64..).zip(sizes) {
                let frame = poll_fn(|cx| right.poll_frame(cx)).await.unwrap();
                assert_eq!((frame.id, frame.body.len()), (id, size));
            }
        };
        futures::future::join(write, read).await;
    }

    #[tokio::test]
    async fn distinguishes_truncation_from_clean_end() {
        let (mut left, right) = tokio::io::duplex(300);
        tokio::io::AsyncWriteExt::write_all(&mut left, &[1, 1, 20])
            .await
            .unwrap();
        drop(left);
        let mut right = Link::new(right.compat(), 100, TIMEOUT);
        assert!(matches!(
            poll_fn(|cx| right.poll_frame(cx)).await,
            Err(LinkError::Truncated)
        ));

        let (left, right) = tokio::io::duplex(300);
        drop(left);
        let mut right = Link::new(right.compat(), 100, TIMEOUT);
        assert!(matches!(
            poll_fn(|cx| right.poll_frame(cx)).await,
            Err(LinkError::Ended)
        ));
    }

    #[tokio::test]
    async fn stalled_reader_or_writer_times_out() {
        let (silent, right) = tokio::io::duplex(300);
        let mut link = Link::new(right.compat(), 1 << 20, Duration::from_millis(20));
        link.push(Kind::Response, 1, Bytes::from(vec![1; 1_000]));
        assert!(matches!(
            poll_fn(|cx| link.poll_drain(cx)).await,
            Err(LinkError::Stalled)
        ));
        drop(silent);

        let (mut slow, right) = tokio::io::duplex(300);
        tokio::io::AsyncWriteExt::write_all(&mut slow, &[1, 1, 20])
            .await
            .unwrap();
        let mut link = Link::new(right.compat(), 1 << 20, Duration::from_millis(20));
        assert!(matches!(
            poll_fn(|cx| link.poll_frame(cx)).await,
            Err(LinkError::Stalled)
        ));
    }

    #[tokio::test]
    async fn slow_response_arrives_while_it_makes_progress() {
        const BODY_BYTES: usize = 100 << 10;
        let mut encoder = Encoder::default();
        encoder.push(Kind::Response, 1, Bytes::from(vec![1; BODY_BYTES]));
        let header = encoder.chunk().unwrap().clone();
        let (mut slow, right) = tokio::io::duplex(1 << 20);
        // The frame's size adds one second.
        let mut link = Link::new(right.compat(), 1 << 20, Duration::from_millis(500));
        let write = async {
            tokio::io::AsyncWriteExt::write_all(&mut slow, &header)
                .await
                .unwrap();
            for bytes in [PROGRESS_BYTES, BODY_BYTES - PROGRESS_BYTES] {
                tokio::time::sleep(Duration::from_millis(800)).await;
                tokio::io::AsyncWriteExt::write_all(&mut slow, &vec![1; bytes])
                    .await
                    .unwrap();
            }
        };
        let ((), frame) = futures::future::join(write, poll_fn(|cx| link.poll_frame(cx))).await;
        assert_eq!(frame.unwrap().body.len(), BODY_BYTES);
    }

    #[tokio::test]
    async fn reader_of_single_bytes_times_out() {
        let (mut slow, right) = tokio::io::duplex(1);
        let mut link = Link::new(right.compat(), 1 << 20, Duration::from_millis(50));
        link.push(Kind::Response, 1, Bytes::from(vec![1; 1 << 20]));
        let trickle = async {
            for _ in 0..10_000 {
                tokio::io::AsyncReadExt::read_u8(&mut slow).await.unwrap();
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::select! {
            drained = poll_fn(|cx| link.poll_drain(cx)) => assert!(matches!(drained, Err(LinkError::Stalled))),
            () = trickle => panic!("the reader kept its buffer"),
        }
    }
}
