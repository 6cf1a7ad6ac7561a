//! Passes the dashboard's API requests on to the node, with the node's token but the scope of a
//! login.
//!
//! The blocking API client is unsuitable here. It cannot propagate backpressure or a disconnect
//! from the browser to the node.

use std::io;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use futures::{StreamExt as _, stream};
use mesh30k_api::permissions::AS_LOGIN_HEADER;
use mesh30k_api::routes;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Timeout for the node's response headers. It exceeds the longest long poll.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(90);
const HEAD_BYTES_MAX: u64 = 16 << 10;
const CHUNK_BYTES: usize = 16 << 10;

/// Sends `request` to the node at `authority` and returns its response. Both bodies are streamed,
/// so the request must have a known length.
pub(super) async fn forward(
    authority: &str,
    token: &str,
    request: Request,
) -> io::Result<Response> {
    let kind = if request.uri().path() == routes::LIVE.path() {
        "text/event-stream"
    } else {
        "application/json"
    };

    let mut node = BufReader::new(TcpStream::connect(authority).await?);
    node.get_ref().set_nodelay(true)?;
    mesh30k_client::check_token_recipient(node.get_ref().peer_addr()?, token)?;
    send(&mut node, authority, token, request).await?;

    let (status, length) = timeout(ANSWER_TIMEOUT, read_head(&mut node)).await??;
    let chunks = stream::unfold(node, |mut node| async move {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        let read = node.read_buf(&mut chunk).await.ok()?;
        (read > 0).then_some((io::Result::Ok(chunk), node))
    });

    // Never forward the node's headers. A malicious node could set a content type that makes the
    // browser run the response as a script. That script could steal the signing token (cross-site
    // scripting).
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    // The length lets the browser detect a truncated download.
    let length = length.map(|bytes| [(header::CONTENT_LENGTH, bytes.to_string())]);
    Ok((status, headers, length, Body::from_stream(chunks)).into_response())
}

async fn send(
    node: &mut BufReader<TcpStream>,
    authority: &str,
    token: &str,
    request: Request,
) -> io::Result<()> {
    let (parts, body) = request.into_parts();
    let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
    let kind = parts
        .headers
        .get(header::CONTENT_TYPE)
        .and_then(|kind| kind.to_str().ok())
        .unwrap_or_default();

    // In HTTP/1.0 the response body follows the headers without chunked encoding.
    let head = format!(
        "{} {path} HTTP/1.0\r\nHost: {authority}\r\nAuthorization: Bearer {token}\r\nContent-Type: \
         {kind}\r\n{AS_LOGIN_HEADER}: 1\r\nContent-Length: {}\r\n\r\n",
        parts.method,
        body.size_hint().lower()
    );
    node.write_all(head.as_bytes()).await?;

    let mut chunks = body.into_data_stream();
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(io::Error::other)?;
        // The node may refuse a request without reading its body. Its response then says why.
        if node.write_all(&chunk).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// Reads a response's status and `Content-Length`.
async fn read_head(node: &mut BufReader<TcpStream>) -> io::Result<(StatusCode, Option<u64>)> {
    let mut head = node.take(HEAD_BYTES_MAX).lines();
    let status = head
        .next_line()
        .await?
        .and_then(|line| line.split(' ').nth(1)?.parse().ok());
    let mut length = None;
    while let Some(line) = head.next_line().await?.filter(|line| !line.is_empty()) {
        length = length.or_else(|| line.strip_prefix("content-length: ")?.parse().ok());
    }
    Ok((status.ok_or(io::ErrorKind::InvalidData)?, length))
}
