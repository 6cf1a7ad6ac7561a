//! Applies the public port's [`Limiter`]s to requests, and measures what each request costs.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes, to_bytes};
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::{IntoResponse as _, Response};
use mesh30k_ledger::types::Hash;
use mesh30k_p2p::{AddressPrefix, Multiaddr};
use mesh30k_runtime::access::{
    PUBLIC_BYTES_PER_REQUEST, PUBLIC_UNSENT_BYTES_MAX, PUBLIC_UNSENT_BYTES_PER_PREFIX, PublicClass,
};
use mesh30k_runtime::budget::{BudgetPermit, Exhausted, KeyedBudget};
use mesh30k_runtime::clock::monotonic_us;
use mesh30k_runtime::supervise::{CpuMeter, metered};
use mesh30k_runtime::telemetry::public_port;
use mesh30k_tasks::gate::Gate;
use parking_lot::Mutex;

use super::limiter::{Cost, Limiter, Refusal};
use crate::http::problem::ApiError;

/// The limits of one class of requests.
pub(super) struct Admission {
    class: PublicClass,
    limiter: Arc<Mutex<Limiter>>,
    /// Lets the class use one blocking thread, and the prefixes take turns on it.
    gate: Gate,
    /// The bytes of large responses that clients have not read yet.
    unsent_bytes: KeyedBudget<AddressPrefix>,
}

/// An admitted request. It counts as in progress until its blocking work has ended too.
struct Ticket {
    limiter: Arc<Mutex<Limiter>>,
    prefix: AddressPrefix,
}

/// A response body. The connection drops it once the last byte is written.
struct Unsent {
    bytes: Bytes,
    _permit: BudgetPermit,
}

impl Admission {
    pub(super) fn new(class: PublicClass) -> Self {
        Self {
            class,
            limiter: Arc::new(Mutex::new(Limiter::new(class))),
            gate: Gate::new(1, 1),
            unsent_bytes: KeyedBudget::new(PUBLIC_UNSENT_BYTES_PER_PREFIX, PUBLIC_UNSENT_BYTES_MAX),
        }
    }

    /// Runs `handler` at the expense of `prefix`. Beyond a limit, answers 429 without polling it.
    pub(super) async fn run(
        &self,
        prefix: AddressPrefix,
        handler: impl Future<Output = Response>,
    ) -> Response {
        let admitted = self.limiter.lock().admit(monotonic_us(), prefix);
        if let Err(refusal) = admitted {
            return self.refuse(prefix, refusal);
        }
        let ticket = Arc::new(Ticket {
            limiter: Arc::clone(&self.limiter),
            prefix,
        });

        let caller = Hash::of(prefix.to_string().as_bytes());
        let gated = self.gate.scope(Some(caller), handler);
        let response = metered(Arc::<Ticket>::clone(&ticket), gated).await;
        self.charge_bytes(&ticket, response).await
    }

    /// Charges the size of a response, and bounds the memory of those that wait to be read.
    async fn charge_bytes(&self, ticket: &Ticket, response: Response) -> Response {
        let (parts, body) = response.into_parts();
        let Ok(bytes) = to_bytes(body, usize::MAX).await else {
            return ApiError::broken().into_response();
        };
        let requests = bytes.len() as u64 / PUBLIC_BYTES_PER_REQUEST;
        if requests == 0 {
            // The connection limit bounds the total of small responses.
            return Response::from_parts(parts, Body::from(bytes));
        }
        ticket.charge(Cost {
            requests,
            cpu_us: 0,
        });

        let prefix = ticket.prefix;
        let held_bytes = bytes.len().min(PUBLIC_UNSENT_BYTES_PER_PREFIX);
        match self.unsent_bytes.of(prefix).try_acquire(held_bytes) {
            Ok(permit) => {
                let unsent = Unsent {
                    bytes,
                    _permit: permit,
                };
                Response::from_parts(parts, Body::from(Bytes::from_owner(unsent)))
            }
            Err(Exhausted::Key { .. }) => self.refuse(prefix, Refusal::Prefix { retry_s: 1 }),
            Err(Exhausted::Total { .. }) => self.refuse(prefix, Refusal::Total { retry_s: 1 }),
        }
    }

    fn refuse(&self, prefix: AddressPrefix, refusal: Refusal) -> Response {
        let class = self.class.name;
        public_port::RATE_LIMITED.with_label_values(&[class]).inc();
        tracing::debug!(class, %prefix, ?refusal, "rate limit of the public port exceeded");

        let quota = self.class.of_prefix;
        let (problem, retry_s) = match refusal {
            Refusal::Prefix { retry_s } => (
                format!(
                    "{prefix} has exceeded its rate limit for {class} ({} per second and {} at \
                     once; fewer if they are expensive, or the gateway is busy)",
                    quota.requests_per_s, quota.at_once
                ),
                retry_s,
            ),
            Refusal::Total { retry_s } => (
                format!("all clients together have exceeded the rate limit for {class}"),
                retry_s,
            ),
        };
        let detail = format!("{problem}; retry in {retry_s} s, or use another gateway");
        let retry_after = [(header::RETRY_AFTER, HeaderValue::from(retry_s))];
        (retry_after, ApiError::rate_limited(detail)).into_response()
    }
}

impl Ticket {
    fn charge(&self, cost: Cost) {
        self.limiter
            .lock()
            .charge(monotonic_us(), self.prefix, cost);
    }
}

impl CpuMeter for Ticket {
    fn add(&self, cpu_time: Duration) {
        self.charge(Cost {
            requests: 0,
            cpu_us: cpu_time.as_micros() as u64,
        });
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.limiter.lock().finish(self.prefix);
    }
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Returns whether a connection comes from this machine, and so may be that of a reverse proxy.
pub(super) const fn is_proxy(peer: IpAddr) -> bool {
    peer.to_canonical().is_loopback()
}

/// Returns the address of a request's client. A reverse proxy appends it to `X-Forwarded-For`. The
/// earlier entries come from the client itself, so they prove nothing.
pub(super) fn client_of(peer: IpAddr, headers: &HeaderMap) -> IpAddr {
    if !is_proxy(peer) {
        return peer;
    }
    last_forwarded(headers).unwrap_or(peer)
}

pub(super) fn prefix_of(client: IpAddr) -> AddressPrefix {
    // A dual-stack listener sees all IPv4 clients inside one IPv6 prefix.
    AddressPrefix::of(&Multiaddr::from(client.to_canonical()))
}

fn last_forwarded(headers: &HeaderMap) -> Option<IpAddr> {
    let line = headers.get_all("x-forwarded-for").iter().next_back()?;
    let last = line.as_bytes().rsplit(|byte| *byte == b',').next()?;
    let last = str::from_utf8(last).ok()?.trim();
    match last.parse::<SocketAddr>() {
        Ok(with_port) => Some(with_port.ip()),
        Err(_) => last.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;
    use mesh30k_runtime::access::PUBLIC_READS;

    use super::*;

    #[test]
    fn only_a_local_proxy_may_name_the_client() {
        let prefix = |peer: &str, lines: &[&'static str]| {
            let mut headers = HeaderMap::new();
            for line in lines {
                headers.append("x-forwarded-for", HeaderValue::from_static(line));
            }
            prefix_of(client_of(peer.parse().unwrap(), &headers)).to_string()
        };
        for (peer, lines, wanted) in [
            ("192.0.2.9", &["10.0.0.1"][..], "192.0.2.0/24"),
            ("::ffff:192.0.2.9", &[], "192.0.2.0/24"),
            ("127.0.0.1", &[], "127.0.0.0/24"),
            ("127.0.0.1", &["10.0.0.1, unknown"], "127.0.0.0/24"),
            ("::1", &["10.0.0.1", "10.0.1.1, 10.0.2.1"], "10.0.2.0/24"),
            ("::ffff:127.0.0.1", &["10.0.3.1:443"], "10.0.3.0/24"),
            ("127.0.0.1", &["2001:db8:1::7"], "2001:0db8:0001::/48"),
        ] {
            assert_eq!(prefix(peer, lines), wanted, "{peer} {lines:?}");
        }
    }

    #[tokio::test]
    async fn unread_responses_are_bounded_and_large_ones_cost_more() {
        let mut class = PUBLIC_READS;
        class.of_prefix.requests_per_s = 1;
        class.of_prefix.requests_burst = 400;
        let admission = Admission::new(class);
        let prefix = AddressPrefix::V4([192, 0, 2]);
        // This costs 145 requests.
        let large = || admission.run(prefix, async { vec![0_u8; 9 << 20].into_response() });
        let small = || admission.run(prefix, async { "small".into_response() });

        let unread = large().await;
        assert_eq!(unread.status(), StatusCode::OK);
        assert_eq!(large().await.status(), StatusCode::TOO_MANY_REQUESTS);
        assert_eq!(small().await.status(), StatusCode::OK);

        drop(unread);
        assert_eq!(large().await.status(), StatusCode::OK);
        assert_eq!(small().await.status(), StatusCode::TOO_MANY_REQUESTS);
    }
}
