//! A minimal HTTP/1.1 keep-alive client, used for both our API and etcd's so that client overhead
//! is small and equal.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use mesh30k_client::ApiClient;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Response timeout. It exceeds the duration of any long-polling request in the benchmark.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(40);
/// Maximum response size, in bytes.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// An HTTP/1.1 connection.
#[derive(Debug)]
pub struct Http {
    stream: TcpStream,
    host: SocketAddr,
    /// The `Authorization` header line, or empty.
    authorization: String,
    read: Vec<u8>,
}

/// An HTTP response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The HTTP status code.
    pub status: u16,
    pub body: Vec<u8>,
}

/// A parsed response header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Head {
    status: u16,
    body_at: usize,
    length: usize,
}

impl Http {
    /// Connects to `host`.
    pub async fn connect(host: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(host)
            .await
            .with_context(|| format!("cannot connect to {host}"))?;
        stream.set_nodelay(true)?;
        Ok(Self {
            stream,
            host,
            authorization: String::new(),
            read: Vec::new(),
        })
    }

    /// Connects to a node on this machine. POST requests carry its owner token.
    pub async fn connect_as_owner(api: SocketAddr) -> Result<Self> {
        let token =
            tokio::task::spawn_blocking(move || ApiClient::new(&api.to_string()).token()).await??;
        Ok(Self {
            authorization: format!("Authorization: Bearer {token}\r\n"),
            ..Self::connect(api).await?
        })
    }

    /// Sends a POST request with a JSON body and waits for the response.
    pub async fn post(&mut self, path: &str, body: &str) -> Result<Answer> {
        let request = format!(
            "POST {path} HTTP/1.1\r\nHost: {}\r\n{}Content-Type: application/json\r\n\
             Content-Length: {}\r\n\r\n{body}",
            self.host,
            self.authorization,
            body.len()
        );
        self.exchange(&request).await
    }

    /// Sends a GET request and waits for the response.
    pub async fn get(&mut self, path: &str) -> Result<Answer> {
        self.exchange(&format!(
            "GET {path} HTTP/1.1\r\nHost: {}\r\n\r\n",
            self.host
        ))
        .await
    }

    async fn exchange(&mut self, request: &str) -> Result<Answer> {
        timeout(ANSWER_TIMEOUT, async {
            self.stream.write_all(request.as_bytes()).await?;
            self.answer().await
        })
        .await
        .with_context(|| format!("{} did not respond within {ANSWER_TIMEOUT:?}", self.host))?
    }

    async fn answer(&mut self) -> Result<Answer> {
        self.read.clear();
        loop {
            if let Some(head) = parse_head(&self.read)?
                && let Some(body) = self.read.get(head.body_at..head.body_at + head.length)
            {
                return Ok(Answer {
                    status: head.status,
                    body: body.to_vec(),
                });
            }
            if self.read.len() > ANSWER_BYTES_MAX {
                bail!(
                    "response from {} exceeds {ANSWER_BYTES_MAX} bytes",
                    self.host
                );
            }
            if self.stream.read_buf(&mut self.read).await? == 0 {
                bail!("{} closed the connection", self.host);
            }
        }
    }
}

/// Parses the response header. Returns `None` while it is incomplete.
fn parse_head(read: &[u8]) -> Result<Option<Head>> {
    let Some(end) = read.windows(4).position(|four| four == b"\r\n\r\n") else {
        return Ok(None);
    };
    let head = std::str::from_utf8(read.get(..end).unwrap_or_default())
        .context("response header is not valid UTF-8")?;

    let mut lines = head.split("\r\n");
    let status = lines
        .next()
        .and_then(|line| line.split(' ').nth(1))
        .and_then(|code| code.parse().ok());
    let length = lines.find_map(|line| {
        let (name, value) = line.split_once(':')?;
        if name.eq_ignore_ascii_case("content-length") {
            value.trim().parse().ok()
        } else {
            None
        }
    });

    match (status, length) {
        (Some(status), Some(length)) => Ok(Some(Head {
            status,
            body_at: end + 4,
            length,
        })),
        _ => bail!("response has no status or Content-Length: {head}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_header_only_when_complete() {
        let answer = b"HTTP/1.1 202 Accepted\r\nX: 1\r\ncontent-LENGTH: 3\r\n\r\nabc";
        for cut in 0..answer.len() - 3 {
            assert_eq!(parse_head(&answer[..cut]).unwrap(), None, "{cut}");
        }
        assert_eq!(
            parse_head(answer).unwrap(),
            Some(Head {
                status: 202,
                body_at: answer.len() - 3,
                length: 3
            })
        );
        assert!(parse_head(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n").is_err());
        assert!(parse_head(b"nonsense\r\n\r\n").is_err());
    }
}
