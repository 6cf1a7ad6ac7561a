//! Blocking HTTP client for a node's local API.
//!
//! - [`ApiClient`] sends individual requests. [`ApiClient::call`] takes a row of
//!   [`mesh30k_api::routes`], and returns that row's answer.
//! - [`wallet`] and [`events`] implement workflows that take several requests. They sign locally,
//!   so secret keys never reach the node.
//! - [`gateway`] is a light client, which needs no node of its own.
//! - [`journal`] records transactions before they are sent, so that a command is safe to repeat.
//! - [`signer`] carries out the dashboard's commands.
//! - [`transaction_file`] implements dry runs, offline signing and the collection of several
//!   signatures.
//! - [`signing_key`] signs with a secret key or through [`ssh_agent`].
//! - [`models`] asks a language model or a council.
//! - [`tasks`] submits tasks and reads their results. With [`via`], another member keeps them.
//!
//! # Example
//!
//! ```
//! use std::time::Duration;
//!
//! use mesh30k_client::{ApiClient, ClientError};
//!
//! let client = ApiClient::with_timeout("http://127.0.0.1:7400", Duration::from_secs(2));
//! match client.status() {
//!     Ok(status) => println!("chain {} is at block {}", status.chain, status.final_height),
//!     Err(ClientError::Unreachable { url, .. }) => println!("no node is running at {url}"),
//!     Err(error) => eprintln!("request failed: {error}"),
//! }
//! ```
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod attempt;
pub mod blobs;
pub mod carbon_totals;
mod clock;
mod conversations;
mod credentials;
mod event_stream;
pub mod events;
#[cfg(feature = "fetch")]
pub mod fetch;
pub mod gateway;
mod head;
pub mod journal;
mod live;
pub mod manifest;
pub mod models;
pub mod operations;
pub mod operators;
pub mod parameter_values;
mod resolver;
mod server_user;
mod shortcuts;
pub mod signer;
pub mod signing_key;
pub mod ssh_agent;
pub mod tasks;
pub mod transaction_file;
mod tunnels;
pub mod urls;
pub mod via;
pub mod wallet;

use std::io::Read;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use mesh30k_api::problem::Problem;
use mesh30k_api::routes::{self, EncodeError, Endpoint, Method, Raw, Request, is_carried_via};
use mesh30k_types::json::parse_untrusted;
use serde::Serialize;
use serde::de::DeserializeOwned;
use ureq::config::ConfigBuilder;
use ureq::typestate::AgentScope;
use ureq::unversioned::transport::{Connector as _, DefaultConnector};

use self::credentials::Credentials;
use self::gateway::{GatewayError, LightClient};
pub use self::head::ChainHead;
use self::server_user::ServerUser;
pub use self::server_user::check_token_recipient;
use self::via::Via;

/// Default request timeout.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum idle time of a connection that is reused. The node closes idle connections after a
/// minute.
const REUSE_MAX: Duration = Duration::from_secs(15);
/// Maximum response size. Large enough for a page of agents, or a call with a model's largest
/// request in Base64.
const BODY_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Error returned when a request to a node fails.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ClientError {
    /// The connection could not be established or was lost.
    #[error(
        "cannot reach a node at {url} ({reason}); diagnose it with `mesh30k doctor`, or select \
         another with --api"
    )]
    Unreachable { url: String, reason: String },
    /// The node returned an error response.
    #[error("{}", .0.detail)]
    Refused(Problem),
    /// The response could not be parsed by this client version.
    #[error("unexpected response from the node at {url} for {path}: {reason}")]
    Unexpected {
        url: String,
        path: String,
        reason: String,
    },
    /// A light client has no answer.
    #[error(transparent)]
    Gateway(#[from] GatewayError),
    /// The request was not sent.
    #[error(transparent)]
    Encode(#[from] EncodeError),
    /// A local file cannot be uploaded or written.
    #[error("{}: {reason}", path.display())]
    File {
        path: std::path::PathBuf,
        reason: String,
    },
}

/// Disables the proxy in `config` if `address` is a loopback address, regardless of proxy
/// environment variables.
pub fn bypass_proxy_if_local(
    address: &str,
    config: ConfigBuilder<AgentScope>,
) -> ConfigBuilder<AgentScope> {
    if urls::is_loopback(address) {
        config.proxy(None)
    } else {
        config
    }
}

type Answer = Result<ureq::http::Response<ureq::Body>, ureq::Error>;

/// The result of a liveness probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Liveness {
    /// The node answered.
    Up,
    /// The connection failed. Requests to this node fail at once.
    Down,
    /// The probe timed out, for example because the process is suspended. Requests to this node
    /// would hang.
    Unresponsive,
}

/// Runs `request` for all `nodes` in parallel, so that their timeouts do not add up. Results are in
/// the order of `nodes`.
pub fn in_parallel<N: Sync, T: Send>(nodes: &[N], request: impl Fn(&N) -> T + Sync) -> Vec<T> {
    let request = &request;
    thread::scope(|scope| {
        let threads: Vec<_> = nodes
            .iter()
            .map(|node| scope.spawn(move || request(node)))
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
            .collect()
    })
}

/// A blocking client for one node's HTTP API.
///
/// On the node's machine, it finds the owner token by itself when a request needs one. Code that
/// acts for someone else must call [`Self::with_token`] or [`Self::without_token`].
#[derive(Clone, Debug)]
pub struct ApiClient {
    base: String,
    agent: ureq::Agent,
    timeout: Duration,
    credentials: Credentials,
    server_user: ServerUser,
    via: Option<Via>,
    /// Answers every request instead of the node at `base`.
    light: Option<Arc<LightClient>>,
}

impl ApiClient {
    /// Creates a client for the node at `base`, such as `http://127.0.0.1:7400` or
    /// `https://example.org/mesh/`. Does not connect yet.
    pub fn new(base: &str) -> Self {
        Self::with_timeout(base, REQUEST_TIMEOUT)
    }

    /// Like [`Self::new`], but with a custom request timeout.
    pub fn with_timeout(base: &str, timeout: Duration) -> Self {
        Self::build(base, timeout, ServerUser::default())
    }

    fn build(base: &str, timeout: Duration, server_user: ServerUser) -> Self {
        let base = urls::with_scheme(base.trim_end_matches('/'));
        let config = bypass_proxy_if_local(&base, ureq::Agent::config_builder())
            .timeout_global(Some(timeout));
        let config = config
            .http_status_as_error(false)
            .max_idle_age(REUSE_MAX)
            .build();

        let connector = DefaultConnector::default().chain(server_user.clone());
        let agent = ureq::Agent::with_parts(config, connector, resolver::LiteralFirst);
        Self {
            agent,
            base,
            timeout,
            credentials: Credentials::Owner(Arc::default()),
            server_user,
            via: None,
            light: None,
        }
    }

    /// Returns a client with the same address and token, and another request timeout.
    #[must_use]
    pub fn with_new_timeout(&self, timeout: Duration) -> Self {
        Self {
            credentials: self.credentials.clone(),
            via: self.via.clone(),
            light: self.light.clone(),
            ..Self::build(&self.base, timeout, self.server_user.clone())
        }
    }

    /// Returns the node's base URL.
    pub fn base(&self) -> &str {
        &self.base
    }

    /// Checks that the node answers an HTTP request within `timeout`. A TCP check is not enough:
    /// the kernel accepts connections even for a suspended process.
    pub fn probe(&self, timeout: Duration) -> Liveness {
        let request = self
            .agent
            .get(self.url(Method::Get, routes::LIVENESS.path()));
        match request
            .config()
            .timeout_global(Some(timeout))
            .build()
            .call()
        {
            Ok(_) => Liveness::Up,
            Err(ureq::Error::Timeout(_)) => Liveness::Unresponsive,
            Err(_) => Liveness::Down,
        }
    }

    /// Sends the request of a route, and decodes its answer.
    ///
    /// # Errors
    /// Returns [`ClientError::Refused`] for an error response, and another [`ClientError`] if there
    /// is no valid response.
    pub fn call<Q: Default, A: DeserializeOwned>(
        &self,
        endpoint: Endpoint<(), Q, (), A>,
    ) -> Result<A, ClientError> {
        self.call_within(endpoint, self.timeout)
    }

    /// Like [`Self::call`], with another timeout. Unlike [`Self::with_new_timeout`], it reuses the
    /// open connections.
    pub fn call_within<Q: Default, A: DeserializeOwned>(
        &self,
        endpoint: Endpoint<(), Q, (), A>,
        timeout: Duration,
    ) -> Result<A, ClientError> {
        self.exchange(&endpoint.into_request()?, Some(timeout))
    }

    /// Like [`Self::call`], but without a timeout. Use it if the node enforces its own limit, or if
    /// the duration depends on a blob's size.
    pub fn call_without_timeout<Q: Default, A: DeserializeOwned>(
        &self,
        endpoint: Endpoint<(), Q, (), A>,
    ) -> Result<A, ClientError> {
        self.exchange(&endpoint.into_request()?, None)
    }

    /// Like [`Self::call`], for a route that answers with text.
    pub fn call_text<Q: Default>(
        &self,
        endpoint: Endpoint<(), Q, (), Raw>,
    ) -> Result<String, ClientError> {
        self.read_text(&endpoint.into_request()?)
    }

    /// Returns the body of a route's answer as a stream, or `None` for status 204. There is no
    /// timeout.
    pub fn call_stream<Q: Default, A>(
        &self,
        endpoint: Endpoint<(), Q, (), A>,
    ) -> Result<Option<Box<dyn Read + Send>>, ClientError> {
        self.open(&endpoint.into_request()?, None)
    }

    /// Sends a GET request to any path. It is for tests; other code uses [`Self::call`].
    pub fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        self.exchange(&Request::get(path), Some(self.timeout))
    }

    /// Like [`Self::get`], for a POST request with a JSON body.
    pub fn post<B: Serialize, T: DeserializeOwned>(
        &self,
        path: &str,
        body: &B,
    ) -> Result<T, ClientError> {
        self.exchange(&Request::post(path, body)?, Some(self.timeout))
    }

    /// Like [`Self::get`], for a response that is text.
    pub fn text(&self, path: &str) -> Result<String, ClientError> {
        self.read_text(&Request::get(path))
    }

    fn exchange<T: DeserializeOwned>(
        &self,
        request: &Request,
        timeout: Option<Duration>,
    ) -> Result<T, ClientError> {
        match &self.light {
            Some(light) => light.answer(request),
            None => self.read(&request.target, self.send(request, timeout)?),
        }
    }

    fn read_text(&self, request: &Request) -> Result<String, ClientError> {
        let bytes = self.bytes(&request.target, self.send(request, Some(self.timeout))?)?;
        String::from_utf8(bytes)
            .map_err(|error| self.unexpected(&request.target, &error.to_string()))
    }

    fn open(
        &self,
        request: &Request,
        timeout: Option<Duration>,
    ) -> Result<Option<Box<dyn Read + Send>>, ClientError> {
        match self.send(request, timeout)? {
            Ok(answer) if answer.status().as_u16() == 204 => Ok(None),
            Ok(answer) if answer.status().is_success() => {
                Ok(Some(Box::new(answer.into_body().into_reader())))
            }
            failure => self.bytes(&request.target, failure).map(|_| None),
        }
    }

    /// Like [`Self::open`], for a route that always has a body.
    fn open_body(
        &self,
        request: &Request,
        timeout: Option<Duration>,
    ) -> Result<Box<dyn Read + Send>, ClientError> {
        self.open(request, timeout)?
            .ok_or_else(|| self.unexpected(&request.target, "no content"))
    }

    fn url(&self, method: Method, target: &str) -> String {
        match &self.via {
            Some(via) if is_carried_via(method.as_str(), target) => {
                format!("{}{}", self.base, routes::via_target(via.member, target))
            }
            _ => format!("{}{target}", self.base),
        }
    }

    fn read<T: DeserializeOwned>(&self, path: &str, answer: Answer) -> Result<T, ClientError> {
        let bytes = self.bytes(path, answer)?;
        parse_untrusted(&bytes).map_err(|error| self.unexpected(path, &error.to_string()))
    }

    /// Returns the body of a successful response, or converts the failure to a `ClientError`.
    fn bytes(&self, path: &str, answer: Answer) -> Result<Vec<u8>, ClientError> {
        let mut answer = answer.map_err(|error| ClientError::Unreachable {
            url: self.base.clone(),
            reason: error.to_string(),
        })?;

        let status = answer.status();
        let bytes = answer
            .body_mut()
            .with_config()
            .limit(BODY_BYTES_MAX)
            .read_to_vec()
            .map_err(|error| ClientError::Unreachable {
                url: self.base.clone(),
                reason: error.to_string(),
            })?;
        if status.is_success() {
            return Ok(bytes);
        }

        match serde_json::from_slice::<Problem>(&bytes) {
            Ok(problem) => Err(ClientError::Refused(problem)),
            Err(_) => Err(self.unexpected(path, &format!("HTTP status {status}"))),
        }
    }

    fn unexpected(&self, path: &str, reason: &str) -> ClientError {
        ClientError::Unexpected {
            url: self.base.clone(),
            path: path.to_owned(),
            reason: reason.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_tells_a_suspended_node_from_a_closed_port() {
        let suspended = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let probe = |address: &str| ApiClient::new(address).probe(Duration::from_millis(200));
        assert_eq!(
            probe(&suspended.local_addr().unwrap().to_string()),
            Liveness::Unresponsive
        );
        assert_eq!(probe("127.0.0.1:1"), Liveness::Down);
    }

    #[test]
    fn proxy_is_bypassed_for_loopback_addresses() {
        let is_direct = |address: &str| {
            let proxy = ureq::Proxy::new("http://127.0.0.1:3128").unwrap();
            let config = ureq::Agent::config_builder().proxy(Some(proxy));
            bypass_proxy_if_local(address, config)
                .build()
                .proxy()
                .is_none()
        };
        for local in [
            "http://127.0.0.1:7400",
            "http://LocalHost:7400/x",
            "http://127.9.9.9",
            "http://[::1]:7400",
            "localhost?x",
        ] {
            assert!(is_direct(local), "{local}");
        }
        for other in [
            "http://192.0.2.1:7400",
            "http://localhost.example",
            "http://[2001:db8::1]:1",
            "http://127.0.0.1.example/",
        ] {
            assert!(!is_direct(other), "{other}");
        }
    }
}
