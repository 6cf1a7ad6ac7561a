//! HTTP bodies in a tunnel. An empty frame ends a body, so a lost tunnel never looks like a
//! complete one.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::http::{HeaderMap, header};
use borsh::{BorshDeserialize, BorshSerialize};
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt as _};
use hyper::body::{Frame, SizeHint};
use mesh30k_membership::tunnel::{read_frame, write_frame};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

use crate::http::connections::Coalesced;

const CHUNK_BYTES_MAX: usize = 256 << 10;
/// Time for which the other end may stall a body. Inputs and outputs often pass through a slow
/// pipe.
const STALL_MAX: Duration = Duration::from_secs(3_600);

/// Describes a body.
#[derive(Clone, Copy, BorshSerialize, BorshDeserialize)]
pub(super) struct Content {
    is_json: bool,
    /// The size, if it is known in advance. The receiver reserves that much memory.
    bytes: Option<u64>,
}

/// A body that fails unless it has the announced size.
struct Received {
    chunks: BoxStream<'static, io::Result<Bytes>>,
    bytes_left: Option<u64>,
}

impl Content {
    pub(super) fn of(headers: &HeaderMap, body: &Body) -> Self {
        let media_type = headers
            .get(header::CONTENT_TYPE)
            .and_then(|value| value.to_str().ok());
        Self {
            is_json: media_type.is_some_and(|text| text.contains("json")),
            bytes: body.size_hint().exact(),
        }
    }

    pub(super) const fn media_type(self) -> &'static str {
        if self.is_json {
            "application/json"
        } else {
            "application/octet-stream"
        }
    }

    pub(super) fn body(
        self,
        chunks: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
    ) -> Body {
        Body::new(Received {
            chunks: chunks.boxed(),
            bytes_left: self.bytes,
        })
    }

    /// Returns the body that [`send`] writes to the other end of `reader`.
    pub(super) fn receive(self, reader: impl AsyncRead + Unpin + Send + 'static) -> Body {
        let body = self.body(stream::try_unfold(reader, |mut reader| async move {
            let chunk = read_chunk(&mut reader).await?;
            io::Result::Ok(chunk.map(|chunk| (chunk, reader)))
        }));
        Body::new(Coalesced::new(body))
    }
}

pub(super) async fn send(body: Body, writer: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    let mut pieces = body.into_data_stream();
    while let Some(piece) = pieces.next().await {
        let piece = piece.map_err(io::Error::other)?;
        for chunk in piece.chunks(CHUNK_BYTES_MAX) {
            timeout(STALL_MAX, write_frame(writer, chunk)).await??;
        }
    }
    timeout(STALL_MAX, write_frame(writer, &[])).await?
}

/// Returns `None` at the end of the body.
pub(super) async fn read_chunk(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Bytes>> {
    let chunk = timeout(STALL_MAX, read_frame(reader, CHUNK_BYTES_MAX)).await??;
    Ok(if chunk.is_empty() {
        None
    } else {
        Some(chunk.into())
    })
}

impl HttpBody for Received {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let next = ready!(self.chunks.poll_next_unpin(context));
        match (&next, &mut self.bytes_left) {
            (Some(Ok(chunk)), Some(left)) if chunk.len() as u64 <= *left => {
                *left -= chunk.len() as u64
            }
            (Some(Ok(_)), Some(_)) | (None, Some(1..)) => {
                return Poll::Ready(Some(Err(ErrorKind::InvalidData.into())));
            }
            _ => {}
        }
        Poll::Ready(next.map(|chunk| chunk.map(Frame::data)))
    }

    fn size_hint(&self) -> SizeHint {
        self.bytes_left
            .map_or_else(SizeHint::new, SizeHint::with_exact)
    }
}

#[cfg(test)]
mod tests {
    use axum::body::to_bytes;

    use super::*;

    #[tokio::test]
    async fn truncated_or_misdeclared_body_is_an_error() {
        let mut sent = Vec::new();
        send(Body::from("weights"), &mut sent).await.unwrap();
        let receive = async |bytes: Option<u64>, wire: &[u8]| {
            let body = Content {
                is_json: false,
                bytes,
            }
            .receive(io::Cursor::new(wire.to_vec()));
            to_bytes(body, usize::MAX).await.ok()
        };
        assert_eq!(receive(None, &sent).await.unwrap(), "weights");
        assert_eq!(receive(Some(7), &sent).await.unwrap(), "weights");
        for wrong in [0, 6, 8, u64::MAX] {
            assert_eq!(receive(Some(wrong), &sent).await, None);
        }
        for length in 0..sent.len() {
            assert_eq!(receive(None, &sent[..length]).await, None);
        }
        assert_eq!(receive(None, &[0xff; 8]).await, None);
    }
}
