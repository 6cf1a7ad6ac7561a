//! Buffered socket I/O, so that one system call carries many TLS records.
//!
//! rustls reads at most one record at a time, and Yamux flushes after every frame. Without buffers,
//! a transfer would make several system calls for each 16 KiB.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use futures::io::BufReader;
use futures::{AsyncRead, AsyncWrite};

/// The size of each direction's buffer. A small stream may queue behind a full one.
const BUFFER_BYTES: usize = 128 << 10;
/// The task yields after reading this much. Yamux allocates each frame, so the streams must get a
/// turn while their frames are few, and still in the CPU's cache.
const TURN_BYTES: usize = 512 << 10;

/// A socket with buffers. One task must poll both of its directions.
///
/// A flush first yields once, in which time the writer may add more. Nothing waits for a timer.
pub(super) struct Batched<S> {
    socket: BufReader<S>,
    unsent: BytesMut,
    /// Whether there was a write since the last call of `poll_flush`.
    has_grown: bool,
    turn_bytes: usize,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Batched<S> {
    pub(super) fn new(socket: S) -> Self {
        Self {
            socket: BufReader::with_capacity(BUFFER_BYTES, socket),
            unsent: BytesMut::new(),
            has_grown: false,
            turn_bytes: 0,
        }
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.socket).poll_write(cx, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => self.unsent.advance(sent),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Batched<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        // The handshake of futures-rustls does not repeat a pending flush before it waits for the
        // answer. A full socket must not stop this direction.
        let _ = self.poll_send(cx)?;

        if self.turn_bytes >= TURN_BYTES {
            self.turn_bytes = 0;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let bytes = ready!(Pin::new(&mut self.socket).poll_read(cx, buffer))?;
        self.turn_bytes += bytes;
        Poll::Ready(Ok(bytes))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Batched<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.unsent.len() + buffer.len() > BUFFER_BYTES {
            ready!(self.poll_send(cx))?;
        }
        let taken = buffer.get(..BUFFER_BYTES).unwrap_or(buffer);
        self.unsent.extend_from_slice(taken);
        self.has_grown = true;
        Poll::Ready(Ok(taken.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.has_grown) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.socket).poll_close(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::{AsyncReadExt as _, AsyncWriteExt as _, FutureExt as _};
    use tokio_util::compat::TokioAsyncReadCompatExt as _;

    use super::*;

    #[tokio::test]
    async fn bytes_keep_their_order_through_any_pipe() {
        let sent: Vec<u8> = (0..200_000_u32).flat_map(u32::to_le_bytes).collect();
        for (pipe_bytes, write_bytes) in [(999, 12), (999, 300_000), (1 << 20, 16_406)] {
            let (near, far) = tokio::io::duplex(pipe_bytes);
            let mut writer = Batched::new(near.compat());
            let mut reader = Batched::new(far.compat());
            let write = async {
                for chunk in sent.chunks(write_bytes) {
                    writer.write_all(chunk).await.unwrap();
                }
                writer.flush().await.unwrap();
            };

            let mut received = vec![0; sent.len()];
            tokio::join!(write, reader.read_exact(&mut received))
                .1
                .unwrap();
            assert!(received == sent);
        }
    }

    #[tokio::test]
    async fn full_socket_stops_the_writer_but_not_the_reader() {
        let (near, far) = tokio::io::duplex(1);
        let mut near = Batched::new(near.compat());
        let mut accepted = 0;
        while let Some(written) = near.write(&[7; 1_000]).now_or_never() {
            accepted += written.unwrap();
        }
        assert!(accepted <= BUFFER_BYTES + 1, "{accepted}");

        let mut far = far.compat();
        far.write_all(&[1]).await.unwrap();
        assert_eq!(near.read(&mut [0]).await.unwrap(), 1);
    }
}
