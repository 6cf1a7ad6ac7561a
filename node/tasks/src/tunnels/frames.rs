//! Carries a connection through a job's tunnel, as [`Frame`]s. The host and the client use the same
//! code.

use std::io::{self, ErrorKind};
use std::pin::pin;
use std::time::Duration;

use futures::stream::{self, Stream, StreamExt as _};
use mesh30k_ledger::codec::encode;
use mesh30k_membership::tunnel::read_frame;
use mesh30k_types::connectivity::{FRAME_DATA_BYTES_MAX, Frame};
use rustix::net::sockopt::set_socket_linger;
use tokio::io::{
    AsyncBufRead, AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite,
    AsyncWriteExt as _, BufReader, split,
};
use tokio::net::TcpStream;

/// The encoded kind of a frame, and the length of its data.
const PREFIX_BYTES: usize = 5;
/// Maximum size of an encoded frame, without the four bytes that state that size.
const FRAME_BYTES_MAX: usize = FRAME_DATA_BYTES_MAX + PREFIX_BYTES;
/// All that precedes the data of a frame in a tunnel.
const HEAD_BYTES: usize = 4 + PREFIX_BYTES;
/// The encoded kinds of [`Frame::Data`] and [`Frame::End`]. A connection's data stays in a buffer
/// that is reused, and never becomes a [`Frame`].
const DATA: u8 = 0;
const END: u8 = 1;
/// The buffer of each direction. A full frame, with its head, fills one large frame of Yamux.
const BUFFER_BYTES: usize = FRAME_DATA_BYTES_MAX;

/// Reads one frame.
///
/// # Errors
/// Fails if the tunnel ends, or its next bytes are not a frame.
pub async fn read(tunnel: &mut (impl AsyncRead + Unpin)) -> io::Result<Frame> {
    borsh::from_slice(&read_frame(tunnel, FRAME_BYTES_MAX).await?)
}

/// Writes one frame, whose data has at most [`FRAME_DATA_BYTES_MAX`].
pub async fn write(tunnel: &mut (impl AsyncWrite + Unpin), frame: &Frame) -> io::Result<()> {
    let bytes = borsh::object_length(frame)? as u32;
    send(tunnel, &encode(&(bytes, frame))).await
}

async fn send(tunnel: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    tunnel.write_all(bytes).await?;
    tunnel.flush().await
}

/// Reads from `local`, and makes `buffer` the encoded [`Frame::Data`]. Returns the size of the data.
/// This is cancel-safe.
async fn read_as_frame(
    local: &mut (impl AsyncRead + Unpin),
    buffer: &mut Vec<u8>,
) -> io::Result<usize> {
    buffer.resize(HEAD_BYTES, 0);
    let data_bytes_max = (BUFFER_BYTES - HEAD_BYTES) as u64;
    let data_bytes = local.take(data_bytes_max).read_buf(buffer).await?;

    let head = ((PREFIX_BYTES + data_bytes) as u32, DATA, data_bytes as u32);
    borsh::to_writer(buffer.as_mut_slice(), &head)?;
    Ok(data_bytes)
}

/// Reads the head of a [`Frame::Data`], and returns the size of its data. Returns `None` for
/// [`Frame::End`], and fails for any other frame.
async fn read_head(tunnel: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Option<usize>> {
    let frame_bytes = tunnel.read_u32_le().await? as usize;
    match (tunnel.read_u8().await?, frame_bytes) {
        (END, 1) => Ok(None),
        (DATA, PREFIX_BYTES..=FRAME_BYTES_MAX) => {
            let data_bytes = tunnel.read_u32_le().await? as usize;
            if data_bytes != frame_bytes - PREFIX_BYTES {
                return Err(ErrorKind::InvalidData.into());
            }
            Ok(Some(data_bytes))
        }
        _ => Err(ErrorKind::InvalidData.into()),
    }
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
    let mut tunnel_reader = BufReader::with_capacity(BUFFER_BYTES, tunnel_reader);

    // A failed read ends both directions. After a failed write, the other direction may still hold
    // the last answer.
    let outbound = async {
        let mut notices = pin!(notices);
        let mut buffer = Vec::with_capacity(BUFFER_BYTES);
        loop {
            let sent = tokio::select! {
                biased;
                Some(notice) = notices.next() => write(&mut tunnel_writer, &notice).await,
                data_bytes = read_as_frame(&mut local_reader, &mut buffer) => {
                    on_data();
                    if data_bytes? == 0 {
                        drop(write(&mut tunnel_writer, &Frame::End).await);
                        return io::Result::Ok(());
                    }
                    send(&mut tunnel_writer, &buffer).await
                }
            };
            if sent.is_err() {
                return Ok(());
            }
        }
    };

    let inbound = async {
        while let Some(mut left_bytes) = read_head(&mut tunnel_reader).await? {
            on_data();
            while left_bytes > 0 {
                let arrived = tunnel_reader.fill_buf().await?;
                let bytes = arrived.len().min(left_bytes);
                if bytes == 0 {
                    return Err(ErrorKind::UnexpectedEof.into());
                }
                if let Err(error) = local_writer.write_all(&arrived[..bytes]).await {
                    return Ok(Err(error));
                }
                tunnel_reader.consume(bytes);
                left_bytes -= bytes;
            }
        }
        Ok(local_writer.shutdown().await)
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

    #[tokio::test]
    async fn carried_bytes_are_ordinary_frames() {
        let data: Vec<u8> = (0..50_000_u32).flat_map(u32::to_le_bytes).collect();
        let mut inbound = Vec::new();
        for chunk in [&[][..]]
            .into_iter()
            .chain(data.chunks(FRAME_DATA_BYTES_MAX))
        {
            inbound.extend(encode(&encode(&Frame::Data(chunk.to_vec()))));
        }
        inbound.extend(encode(&encode(&Frame::End)));

        let mut delivered = Vec::new();
        let mut outbound = Vec::new();
        let local = tokio::io::join(data.as_slice(), &mut delivered);
        let tunnel = tokio::io::join(inbound.as_slice(), &mut outbound);
        carry(local, tunnel, || {}).await.unwrap();
        assert!(delivered == data);

        let mut outbound = outbound.as_slice();
        let mut sent = Vec::new();
        while let Frame::Data(chunk) = read(&mut outbound).await.unwrap() {
            sent.extend(chunk);
        }
        assert!(sent == data && outbound.is_empty());
    }

    #[tokio::test]
    async fn connection_accepts_only_valid_data_and_its_end() {
        let oversized = Frame::Data(vec![7; FRAME_DATA_BYTES_MAX + 1]);
        for body in [
            encode(&oversized),
            encode(&Frame::Stderr(vec![7])),
            vec![DATA, 2, 0, 0, 0, 7],
            vec![DATA, 0, 0, 0, 0, 7],
            vec![DATA],
            vec![END, 0],
        ] {
            let error = read_head(&mut encode(&body).as_slice()).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidData);
        }
    }
}
