//! Opens tunnels into running jobs. `ureq` cannot upgrade a connection, so this module sends the
//! one request itself.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::TcpStream;

use mesh30k_api::routes;
use mesh30k_api::tasks::TunnelParams;
use mesh30k_ledger::types::Hash;
use mesh30k_types::connectivity::{Target, UPGRADE_PROTOCOL};

use crate::urls::node_host_and_port;
use crate::{ApiClient, ClientError, check_token_recipient};

/// Maximum size of the head of the response, and of the body of a refusal.
const RESPONSE_BYTES_MAX: u64 = 64 << 10;

impl ApiClient {
    /// Returns a connection that carries the [frames](mesh30k_types::connectivity::Frame) of
    /// `target` in a part's sandbox.
    ///
    /// # Errors
    /// A refusal has status 503 while a later attempt may succeed, for example because the part has
    /// not started.
    pub fn open_tunnel(
        &self,
        task: Hash,
        part: u32,
        target: &Target,
    ) -> Result<TcpStream, ClientError> {
        let via = self.via.as_ref().map(|via| via.member.0);
        let endpoint = routes::OPEN_TUNNEL
            .at(&task, part)
            .query(&TunnelParams { via });
        let path = endpoint.with(target).into_request()?.target;

        let Some((host, port)) = node_host_and_port(&self.base) else {
            return Err(self.unexpected(
                &path,
                "a tunnel needs the node's own address, such as http://127.0.0.1:7400",
            ));
        };

        let token = self.token()?;
        let unreachable = |error: io::Error| ClientError::Unreachable {
            url: self.base.clone(),
            reason: error.to_string(),
        };
        match self
            .upgrade(&format!("{host}:{port}"), &path, &token, target)
            .map_err(unreachable)?
        {
            Ok(stream) => Ok(stream),
            Err(body) => Err(match serde_json::from_slice(&body) {
                Ok(problem) => ClientError::Refused(problem),
                Err(_) => self.unexpected(&path, "the connection was not upgraded"),
            }),
        }
    }

    /// Returns the upgraded connection, or else the body of the response.
    fn upgrade(
        &self,
        address: &str,
        path: &str,
        token: &str,
        target: &Target,
    ) -> io::Result<Result<TcpStream, Vec<u8>>> {
        let mut stream = TcpStream::connect(address)?;
        check_token_recipient(stream.peer_addr()?, token)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(self.timeout))?;
        let body = serde_json::to_string(target)?;
        let request = format!(
            "POST {path} HTTP/1.1\r\nHost: {address}\r\nAuthorization: Bearer {token}\r\n\
             Connection: upgrade\r\nUpgrade: {UPGRADE_PROTOCOL}\r\nContent-Type: \
             application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes())?;

        let head = read_head(&mut stream)?;
        if head.starts_with("http/1.1 101 ") {
            stream.set_read_timeout(None)?;
            return Ok(Ok(stream));
        }
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length:")?.trim().parse().ok());
        let mut body = Vec::new();
        stream
            .take(RESPONSE_BYTES_MAX.min(length.unwrap_or(0)))
            .read_to_end(&mut body)?;
        Ok(Err(body))
    }
}

/// Reads the head of a response, and returns it in lower case. Reads one byte at a time, so that it
/// does not consume the tunnel's first frame.
fn read_head(stream: &mut TcpStream) -> io::Result<String> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        if head.len() as u64 >= RESPONSE_BYTES_MAX {
            return Err(ErrorKind::InvalidData.into());
        }
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        head.extend(byte);
    }
    Ok(String::from_utf8_lossy(&head).to_ascii_lowercase())
}
