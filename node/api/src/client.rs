//! A client of a node, and what is done with several requests: transactions, events, tasks.

pub mod carbon_book;
pub mod councils;
pub mod events;
mod live;
pub mod operations;
mod paths;
mod purchases;
pub mod tasks;
pub mod wallet;

use std::net::IpAddr;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use ureq::config::ConfigBuilder;
use ureq::typestate::AgentScope;

use crate::problem::{Problem, UNAUTHORIZED};
use crate::tokens::{OWNER_TOKEN_FILE, OwnerAnswer, OwnerToken};

/// Longest wait for an answer that the caller did not bound itself.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Largest answer accepted: a page of agents or a task's output.
const BODY_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// A request to a node that brought no usable answer.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// Nobody listens there, or the connection broke.
    #[error("no node answers at {url} ({reason}); start one with `mesh30k testnet up`, or name another with --api")]
    Unreachable { url: String, reason: String },
    /// The node understood and refused.
    #[error("{}", .0.detail)]
    Refused(Problem),
    /// The answer is not what this version expects.
    #[error("the node at {url} answered {path} with something else than expected: {reason}")]
    Unexpected { url: String, path: String, reason: String },
}

/// What is on this machine is never asked through a proxy, whatever the environment names for the world outside.
#[must_use]
pub fn direct_if_local(address: &str, config: ConfigBuilder<AgentScope>) -> ConfigBuilder<AgentScope> {
    let authority = address.split_once("://").map_or(address, |(_, rest)| rest);
    let authority = authority.split(['/', '?']).next().unwrap_or_default();
    let host = match authority.strip_prefix('[') {
        Some(v6) => v6.split(']').next(),
        None => authority.split(':').next(),
    };
    let is_local = host.is_some_and(|host| {
        host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|host: IpAddr| host.is_loopback())
    });
    if is_local { config.proxy(None) } else { config }
}

type Answer = Result<ureq::http::Response<ureq::Body>, ureq::Error>;

/// A client of one node.
#[derive(Clone, Debug)]
pub struct ApiClient {
    base: String,
    agent: ureq::Agent,
    token: Option<String>,
}

impl ApiClient {
    /// A client of the node at `base`, such as `http://127.0.0.1:7400`; nothing is sent yet.
    #[must_use]
    pub fn new(base: &str) -> Self {
        Self::with_timeout(base, REQUEST_TIMEOUT)
    }

    /// As [`Self::new`], with its own bound on each request.
    #[must_use]
    pub fn with_timeout(base: &str, timeout: Duration) -> Self {
        let base = base.trim_end_matches('/');
        let base = if base.contains("://") { base.to_owned() } else { format!("http://{base}") };
        let config = direct_if_local(&base, ureq::Agent::config_builder()).timeout_global(Some(timeout));
        Self { agent: config.http_status_as_error(false).build().into(), base, token: None }
    }

    /// The same client, showing this token with every request.
    #[must_use]
    pub fn with_token(self, token: &str) -> Self {
        Self { token: Some(token.to_owned()), ..self }
    }

    /// The same client with the token of the node's owner, read from the node's folder.
    ///
    /// # Errors
    /// When the node can't be asked, or its folder can't be read from here.
    pub fn as_owner(&self) -> Result<Self, ClientError> {
        let path = self.get::<OwnerAnswer>("/v1/owner")?.folder.join(OWNER_TOKEN_FILE);
        let owner = std::fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice::<OwnerToken>(&bytes)?));
        let path = path.display();
        let detail = match owner {
            Ok(owner) if owner.is_for(&self.base) => return Ok(self.clone().with_token(&owner.token)),
            Ok(owner) => format!(
                "{path} is for the node at {}, not for {}; ask that one, without a tunnel",
                owner.api, self.base
            ),
            Err(error) => {
                format!("{path} can't be read ({error}); do this on the node's machine, as the user it runs as")
            }
        };
        let (kind, title) = (UNAUTHORIZED.to_owned(), "Not without a token".to_owned());
        Err(ClientError::Refused(Problem { kind, title, status: 401, detail }))
    }

    /// The address this client asks.
    #[must_use]
    pub fn base(&self) -> &str {
        &self.base
    }

    /// Reads `path`.
    ///
    /// # Errors
    /// [`ClientError`], with the node's own sentence where it refused.
    pub fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        let answer = self.authorized(self.agent.get(format!("{}{path}", self.base))).call();
        self.read(path, answer)
    }

    /// Posts `body` to `path`.
    ///
    /// # Errors
    /// [`ClientError`], with the node's own sentence where it refused.
    pub fn post<B: Serialize, T: DeserializeOwned>(&self, path: &str, body: &B) -> Result<T, ClientError> {
        let answer = self.authorized(self.agent.post(format!("{}{path}", self.base))).send_json(body);
        self.read(path, answer)
    }

    /// Reads the text at `path`, such as `/metrics`.
    ///
    /// # Errors
    /// [`ClientError`], with the node's own sentence where it refused.
    pub fn text(&self, path: &str) -> Result<String, ClientError> {
        let bytes = self.bytes(path, self.agent.get(format!("{}{path}", self.base)).call())?;
        String::from_utf8(bytes).map_err(|error| self.unexpected(path, &error.to_string()))
    }

    fn authorized<B>(&self, request: ureq::RequestBuilder<B>) -> ureq::RequestBuilder<B> {
        match &self.token {
            Some(token) => request.header("authorization", format!("Bearer {token}")),
            None => request,
        }
    }

    fn read<T: DeserializeOwned>(&self, path: &str, answer: Answer) -> Result<T, ClientError> {
        let bytes = self.bytes(path, answer)?;
        serde_json::from_slice(&bytes).map_err(|error| self.unexpected(path, &error.to_string()))
    }

    /// The body of a success.
    fn bytes(&self, path: &str, answer: Answer) -> Result<Vec<u8>, ClientError> {
        let mut answer =
            answer.map_err(|error| ClientError::Unreachable { url: self.base.clone(), reason: error.to_string() })?;
        let status = answer.status();
        let bytes = answer
            .body_mut()
            .with_config()
            .limit(BODY_BYTES_MAX)
            .read_to_vec()
            .map_err(|error| ClientError::Unreachable { url: self.base.clone(), reason: error.to_string() })?;
        if status.is_success() {
            return Ok(bytes);
        }
        match serde_json::from_slice::<Problem>(&bytes) {
            Ok(problem) => Err(ClientError::Refused(problem)),
            Err(_) => Err(self.unexpected(path, &format!("HTTP status {status}"))),
        }
    }

    fn unexpected(&self, path: &str, reason: &str) -> ClientError {
        ClientError::Unexpected { url: self.base.clone(), path: path.to_owned(), reason: reason.to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_is_for_other_machines() {
        let is_direct = |address: &str| {
            let proxy = ureq::Proxy::new("http://127.0.0.1:3128").unwrap();
            let config = ureq::Agent::config_builder().proxy(Some(proxy));
            direct_if_local(address, config).build().proxy().is_none()
        };
        for local in
            ["http://127.0.0.1:7400", "http://LocalHost:7400/x", "http://127.9.9.9", "http://[::1]:7400", "localhost?x"]
        {
            assert!(is_direct(local), "{local}");
        }
        for other in
            ["http://192.0.2.1:7400", "http://localhost.example", "http://[2001:db8::1]:1", "http://127.0.0.1.example/"]
        {
            assert!(!is_direct(other), "{other}");
        }
    }
}
