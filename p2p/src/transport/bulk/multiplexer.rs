//! Yamux on a bulk connection, with a frame size that follows each stream's speed.
//!
//! Every frame costs an allocation and a wake-up at both ends, so large frames save CPU time. But
//! streams take turns by the frame, and a frame is delivered only when it is complete. So a stream
//! gets large frames only while each takes a few milliseconds at most. libp2p's wrapper of Yamux
//! has no option for the frame size.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::{AsyncRead, AsyncWrite};
use libp2p::core::muxing::{StreamMuxer, StreamMuxerBox, StreamMuxerEvent};
pub(super) use yamux::Mode;

use crate::clock::{self, Instant};

/// Yamux's default.
const SMALL_FRAME_BYTES: usize = 16 << 10;
const LARGE_FRAME_BYTES: usize = 64 << 10;
/// A stream is fast if it writes this much within [`PERIOD`]. That is several times what Yamux and
/// the buffers below it accept without sending.
const FAST_BYTES: usize = 2 << 20;
const PERIOD: Duration = Duration::from_millis(100);

/// Starts Yamux on a socket. Only `poll_inbound` moves the data of the streams.
pub(super) fn start(
    socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    mode: Mode,
    streams_max: usize,
) -> StreamMuxerBox {
    let mut config = yamux::Config::default();
    config.set_max_num_streams(streams_max);
    config.set_split_send_size(LARGE_FRAME_BYTES);
    StreamMuxerBox::new(Multiplexer(yamux::Connection::new(socket, config, mode)))
}

struct Multiplexer<S>(yamux::Connection<S>);

impl<S: AsyncRead + AsyncWrite + Unpin> StreamMuxer for Multiplexer<S> {
    type Substream = Stream;
    type Error = yamux::ConnectionError;

    fn poll_inbound(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<yamux::Result<Stream>> {
        let next = ready!(self.0.poll_next_inbound(cx));
        Poll::Ready(next.ok_or(yamux::ConnectionError::Closed)?.map(Stream::new))
    }

    fn poll_outbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<yamux::Result<Stream>> {
        self.0.poll_new_outbound(cx).map_ok(Stream::new)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<yamux::Result<()>> {
        self.0.poll_close(cx)
    }

    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<yamux::Result<StreamMuxerEvent>> {
        Poll::Pending
    }
}

/// Measures how fast a stream writes.
struct Pace {
    period_start: Instant,
    period_bytes: usize,
    /// Whether the previous period reached [`FAST_BYTES`].
    was_fast: bool,
}

impl Pace {
    const fn new(now: Instant) -> Self {
        Self {
            period_start: now,
            period_bytes: 0,
            was_fast: false,
        }
    }

    /// Returns the maximum size of the next frame.
    fn frame_bytes(&mut self, now: Instant) -> usize {
        if now.saturating_duration_since(self.period_start) > PERIOD {
            *self = Self::new(now);
        } else if self.period_bytes >= FAST_BYTES {
            *self = Self::new(now);
            self.was_fast = true;
        }

        if self.was_fast {
            LARGE_FRAME_BYTES
        } else {
            SMALL_FRAME_BYTES
        }
    }
}

struct Stream {
    inner: yamux::Stream,
    pace: Pace,
}

impl Stream {
    fn new(inner: yamux::Stream) -> Self {
        Self {
            inner,
            pace: Pace::new(clock::now()),
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        let frame_bytes = self.pace.frame_bytes(clock::now());
        let frame = buffer.get(..frame_bytes).unwrap_or(buffer);
        let written = ready!(Pin::new(&mut self.inner).poll_write(cx, frame))?;
        self.pace.period_bytes += written;
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_close(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_large_only_while_the_link_is_fast() {
        let mut now = clock::now();
        let mut pace = Pace::new(now);
        // Each case lasts for two seconds, of which the second is checked.
        for (mbit_per_s, expected) in [
            (1, SMALL_FRAME_BYTES),
            (100, SMALL_FRAME_BYTES),
            (1_000, LARGE_FRAME_BYTES),
            (10, SMALL_FRAME_BYTES),
        ] {
            let changed_at = now;
            while now - changed_at < Duration::from_secs(2) {
                let bytes = pace.frame_bytes(now);
                assert!(now - changed_at < Duration::from_secs(1) || bytes == expected);
                pace.period_bytes += bytes;
                now += Duration::from_micros(8 * bytes as u64 / mbit_per_s);
            }
        }
    }
}
