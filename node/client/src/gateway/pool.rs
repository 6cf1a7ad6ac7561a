//! Hedged requests to a network's gateways.
//!
//! Each request runs on a thread of its own, which nobody waits for once another gateway has
//! answered. A gateway that hangs therefore costs [`HEDGE`], and not a timeout.

use std::collections::{BTreeSet, VecDeque};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use mesh30k_api::routes::{Method, Request};
use parking_lot::Mutex;

use super::GATEWAYS_MAX;
use crate::clock::wall_ms;
use crate::{ApiClient, ClientError};

/// Time after which the next gateway is asked too.
const HEDGE: Duration = Duration::from_secs(1);
/// Timeout of one request. DNS, TCP, TLS and a large answer take up to eight round trips, or 5 s at
/// 600 ms each, and a lost packet adds up to 2 s.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A gateway's response.
pub(super) struct Reply {
    pub(super) gateway: ApiClient,
    pub(super) body: Result<Vec<u8>, ClientError>,
}

pub(super) struct Pool {
    /// The one that gave the last valid answer comes first.
    gateways: Mutex<Vec<ApiClient>>,
    /// The gateways for which a [`Broadcast`] has waited in vain.
    slow: Mutex<BTreeSet<String>>,
}

/// Yields the replies to one request as they arrive. Each call asks one more gateway.
pub(super) struct Race {
    request: Request,
    wait: Duration,
    unasked: VecDeque<ApiClient>,
    running: usize,
    sender: SyncSender<Reply>,
    replies: Receiver<Reply>,
}

/// Yields the replies of all gateways as they arrive. After the first response, it waits for the
/// others for at most [`HEDGE`], and for a slow one only once.
pub(super) struct Broadcast<'a> {
    pool: &'a Pool,
    race: Race,
    awaited: BTreeSet<String>,
    deadline_ms: Option<u64>,
}

impl Pool {
    pub(super) fn new(urls: &[String]) -> Self {
        let clients = urls
            .iter()
            .take(GATEWAYS_MAX)
            .map(|url| ApiClient::new(url));
        Self {
            gateways: Mutex::new(clients.collect()),
            slow: Mutex::default(),
        }
    }

    /// Returns the URL of the gateway that is asked first.
    pub(super) fn preferred(&self) -> String {
        let gateways = self.gateways.lock();
        gateways.first().map_or("", ApiClient::base).to_owned()
    }

    pub(super) fn prefer(&self, url: &str) {
        self.gateways.lock().sort_by_key(|it| it.base() != url);
    }

    /// Starts a request that a gateway may hold for `wait`.
    pub(super) fn race(&self, request: &Request, wait: Duration) -> Race {
        let (sender, replies) = sync_channel(GATEWAYS_MAX);
        Race {
            request: request.clone(),
            wait,
            unasked: self.gateways.lock().iter().cloned().collect(),
            running: 0,
            sender,
            replies,
        }
    }

    /// Sends a request to all gateways at once.
    pub(super) fn ask_all(&self, request: &Request) -> Broadcast<'_> {
        let mut race = self.race(request, Duration::ZERO);
        let all: BTreeSet<String> = race.unasked.iter().map(|it| it.base.clone()).collect();
        while !race.unasked.is_empty() {
            race.ask_next();
        }
        Broadcast {
            awaited: &all - &self.slow.lock(),
            pool: self,
            race,
            deadline_ms: None,
        }
    }
}

impl Race {
    #[expect(
        clippy::disallowed_methods,
        reason = "a lost thread counts as a timeout"
    )]
    fn ask_next(&mut self) {
        let Some(gateway) = self.unasked.pop_front() else {
            return;
        };
        let request = self.request.clone();
        let wait = self.wait;
        let sender = self.sender.clone();
        let spawned = thread::Builder::new().spawn(move || {
            let body = fetch(&gateway, &request, wait);
            // The race may be over.
            let _ = sender.send(Reply { gateway, body });
        });
        self.running += usize::from(spawned.is_ok());
    }

    fn receive(&mut self, timeout: Duration) -> Option<Reply> {
        let reply = self.replies.recv_timeout(timeout).ok()?;
        self.running -= 1;
        Some(reply)
    }
}

impl Iterator for Race {
    type Item = Reply;

    fn next(&mut self) -> Option<Reply> {
        while !self.unasked.is_empty() {
            self.ask_next();
            if let Some(reply) = self.receive(self.wait + HEDGE) {
                return Some(reply);
            }
        }
        if self.running == 0 {
            return None;
        }
        self.receive(self.wait + TIMEOUT + HEDGE)
    }
}

impl Iterator for Broadcast<'_> {
    type Item = Reply;

    fn next(&mut self) -> Option<Reply> {
        let reply = match self.deadline_ms {
            None => self.race.next(),
            Some(_) if self.awaited.is_empty() => self.race.receive(Duration::ZERO),
            Some(end_ms) => self
                .race
                .receive(Duration::from_millis(end_ms.saturating_sub(wall_ms()))),
        };
        let Some(reply) = reply else {
            self.pool.slow.lock().append(&mut self.awaited);
            return None;
        };

        self.awaited.remove(reply.gateway.base());
        if !matches!(reply.body, Err(ClientError::Unreachable { .. })) {
            let hedge_ms = u64::try_from(HEDGE.as_millis()).unwrap_or(u64::MAX);
            self.deadline_ms
                .get_or_insert_with(|| wall_ms().saturating_add(hedge_ms));
        }
        Some(reply)
    }
}

/// Sends one request. It has no token, and follows no redirect, which could lead to any address.
pub(super) fn fetch(
    gateway: &ApiClient,
    request: &Request,
    wait: Duration,
) -> Result<Vec<u8>, ClientError> {
    let url = gateway.url(request.method, &request.target);
    let timeout = Some(wait + TIMEOUT);
    let answer = match request.method {
        Method::Get => {
            let config = gateway.agent.get(&url).config();
            config
                .timeout_global(timeout)
                .max_redirects(0)
                .build()
                .call()
        }
        Method::Post => {
            let config = gateway
                .agent
                .post(&url)
                .content_type("application/json")
                .config();
            let post = config.timeout_global(timeout).max_redirects(0).build();
            post.send(request.body.as_slice())
        }
    };
    gateway.bytes(&request.target, answer)
}
