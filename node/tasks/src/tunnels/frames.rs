//! Carries a connection through a job's tunnel, as [`Frame`]s. The host and the client use the same
//! code.

use std::io::{self, ErrorKind};
use std::pin::pin;
use std::time::Duration;

use futures::stream::{self, Stream, StreamExt as _};
use mesh30k_ledger::codec::encode;
use mesh30k_membership::tunnel::{read_frame, write_frame};
use mesh30k_types::connectivity::{FRAME_DATA_BYTES_MAX, Frame};
use rustix::net::sockopt::set_socket_linger;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader, split};
use tokio::net::TcpStream;

/// Maximum size of an encoded frame: its data, plus 5 bytes for its kind and its length.
const FRAME_BYTES_MAX: usize = FRAME_DATA_BYTES_MAX + 5;

/// Reads one frame.
///
/// # Errors
/// Fails if the tunnel ends, or its next bytes are not a frame.
pub async fn read(tunnel: &mut (impl AsyncRead + Unpin)) -> io::Result<Frame> {
    borsh::from_slice(&read_frame(tunnel, FRAME_BYTES_MAX).await?)
}

/// Writes one frame, whose data has at most [`FRAME_DATA_BYTES_MAX`].
pub async fn write(tunnel: &mut (impl AsyncWrite + Unpin), frame: &Frame) -> io::Result<()> {
    write_frame(tunnel, &encode(frame)).await
}

/// Carries a TCP connection until both sides have closed it. Calls `on_data` for each frame with
/// data.
///
/// If the other side's data is incomplete, the connection is reset. That also holds if this future
/// is dropped, or this process is killed.
pub async fn carry_socket(
    mut socket: TcpStream,
    tunnel: impl AsyncRead + AsyncWrite,
    on_data: impl Fn(),
) -> io::Result<()> {
    socket.set_nodelay(true)?;
    set_socket_linger(&socket, Some(Duration::ZERO))?;
    carry(&mut socket, tunnel, on_data).await?;
    Ok(set_socket_linger(&socket, None)?)
}

/// Like [`carry_socket`], for any stream. Succeeds if `local` has received everything that the
/// other side has sent.
pub(super) async fn carry(
    local: impl AsyncRead + AsyncWrite,
    tunnel: impl AsyncRead + AsyncWrite,
    on_data: impl Fn(),
) -> io::Result<()> {
    carry_with_notices(local, tunnel, stream::pending(), on_data).await
}

/// Like [`carry`], and also sends the frames of `notices` until `local` has ended.
pub(super) async fn carry_with_notices(
    local: impl AsyncRead + AsyncWrite,
    tunnel: impl AsyncRead + AsyncWrite,
    notices: impl Stream<Item = Frame>,
    on_data: impl Fn(),
) -> io::Result<()> {
    let (mut local_reader, mut local_writer) = split(local);
    let (tunnel_reader, mut tunnel_writer) = split(tunnel);
    let mut tunnel_reader = BufReader::new(tunnel_reader);

    // A failed read ends both directions. After a failed write, the other direction may still hold
    // the last answer.
    let outbound = async {
        let mut notices = pin!(notices);
        loop {
            let mut data = Vec::with_capacity(FRAME_DATA_BYTES_MAX);
            let frame = tokio::select! {
                biased;
                Some(notice) = notices.next() => notice,
                count = local_reader.read_buf(&mut data) => {
                    on_data();
                    if count? == 0 { Frame::End } else { Frame::Data(data) }
                }
            };
            let is_end = frame == Frame::End;
            if write(&mut tunnel_writer, &frame).await.is_err() || is_end {
                return io::Result::Ok(());
            }
        }
    };

    let inbound = async {
        loop {
            match read(&mut tunnel_reader).await? {
                Frame::Data(data) => {
                    on_data();
                    if let Err(error) = local_writer.write_all(&data).await {
                        return Ok(Err(error));
                    }
                }
                Frame::End => return Ok(local_writer.shutdown().await),
                _ => return Err(ErrorKind::InvalidData.into()),
            }
        }
    };

    let ((), delivered) = tokio::try_join!(outbound, inbound)?;
    // The other side may have closed first.
    drop(tunnel_writer.shutdown().await);
    delivered
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;
    use tokio::net::TcpListener;

    use super::*;

    /// Returns what a client reads from a connection whose tunnel has `bytes`, and then ends.
    async fn received(bytes: &[u8]) -> io::Result<Vec<u8>> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (socket, _) = listener.accept().await.unwrap();
        let (near, mut far) = duplex(1 << 10);
        far.write_all(bytes).await.unwrap();
        far.shutdown().await.unwrap();
        let read_all = async move {
            let mut all = Vec::new();
            client.read_to_end(&mut all).await.map(|_| all)
        };
        tokio::join!(carry_socket(socket, near, || {}), read_all).1
    }

    #[tokio::test]
    async fn lost_tunnel_never_looks_like_the_end_of_the_data() {
        let mut sent = Vec::new();
        for frame in [Frame::Data(b"weights".to_vec()), Frame::End] {
            write(&mut sent, &frame).await.unwrap();
        }
        assert_eq!(received(&sent).await.unwrap(), b"weights");
        for length in 0..sent.len() {
            assert_eq!(
                received(&sent[..length]).await.unwrap_err().kind(),
                ErrorKind::ConnectionReset
            );
        }
        assert!(received(&[0xff; 8]).await.is_err());
    }

    #[tokio::test]
    async fn largest_frame_fits() {
        let frame = Frame::Stderr(vec![7; FRAME_DATA_BYTES_MAX]);
        let mut sent = Vec::new();
        write(&mut sent, &frame).await.unwrap();
        assert_eq!(read(&mut sent.as_slice()).await.unwrap(), frame);
    }
}
