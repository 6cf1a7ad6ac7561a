//! Proxies the dashboard's read requests to the node.

use std::io;
use std::time::Duration;

use axum::body::Body;
use axum::http::StatusCode;
use futures::stream;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Timeout for the node's response headers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
const HEAD_BYTES_MAX: u64 = 16 << 10;
const CHUNK_BYTES: usize = 16 << 10;

/// Returns the status and streaming body of `GET path`.
///
/// The blocking API client is unsuitable here. It cannot propagate backpressure or a disconnect from the browser to the
/// node.
pub(super) async fn get(authority: &str, path: &str) -> io::Result<(StatusCode, Body)> {
    let (status, node) = timeout(ANSWER_TIMEOUT, ask(authority, path)).await??;
    let chunks = stream::unfold(node, |mut node| async move {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        let read = node.read_buf(&mut chunk).await.ok()?;
        (read > 0).then_some((io::Result::Ok(chunk), node))
    });
    Ok((status, Body::from_stream(chunks)))
}

async fn ask(authority: &str, path: &str) -> io::Result<(StatusCode, BufReader<TcpStream>)> {
    let mut node = BufReader::new(TcpStream::connect(authority).await?);
    // In HTTP/1.0 the body follows the headers without chunked encoding.
    node.write_all(format!("GET {path} HTTP/1.0\r\nHost: {authority}\r\n\r\n").as_bytes()).await?;
    let mut head = (&mut node).take(HEAD_BYTES_MAX).lines();
    let status = head.next_line().await?.and_then(|line| line.split(' ').nth(1)?.parse().ok());
    while head.next_line().await?.is_some_and(|line| !line.is_empty()) {}
    Ok((status.ok_or(io::ErrorKind::InvalidData)?, node))
}
