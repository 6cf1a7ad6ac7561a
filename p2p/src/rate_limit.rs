//! Rate and concurrency limits per message kind.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::clock::{self, Instant};
use crate::lane::Undecodable;
use crate::peers::remote::{PeerClass, Remote};
use crate::shares::{Pool, Shares};

/// The limit for all unregistered peers of one address prefix, as a multiple of the per-peer limit.
const PREFIX_MULTIPLIER: usize = 4;
/// Maximum size of one peer's requests of one kind that are in progress.
const IN_WORK_MIB_MAX: usize = 64;
/// Rate limit on unknown requests. Within it, they are answered with "unsupported".
const UNSUPPORTED_LIMIT: RateLimit = RateLimit {
    name: "unsupported",
    from: PeerClass::Unregistered,
    per_minute: 600,
    at_once: usize::MAX,
};
/// Rate limit on malformed messages. Exceeding it counts as misbehaviour.
const MALFORMED_LIMIT: RateLimit = RateLimit {
    name: "malformed",
    ..UNSUPPORTED_LIMIT
};
/// An undecodable message counts once more for each of this many bytes.
const UNDECODABLE_UNIT_BYTES: usize = 64 << 10;
const MINUTE: Duration = Duration::from_secs(60);

/// The rate and concurrency limit for one kind of message.
///
/// The values apply per peer, and a validator gets four times as much. Each address prefix (IPv4
/// /24 or IPv6 /48) also has combined limits. Its unregistered peers share four times the per-peer
/// limit, and its registered nodes share sixteen times the per-peer limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RateLimit {
    /// Unique name of the message kind.
    pub name: &'static str,
    /// The minimum peer class that may send this kind.
    pub from: PeerClass,
    /// Maximum number of messages per minute from one peer.
    pub per_minute: usize,
    /// Maximum concurrent requests per peer.
    pub at_once: usize,
}

/// Error returned when a rate limit rejects a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RateLimitError {
    /// The peer's class is too low for this kind of message.
    #[error("{name}: only {from} may send this request")]
    PeerClass { name: &'static str, from: PeerClass },
    /// The per-minute rate limit was exceeded.
    #[error(
        "{name}: rate limit exceeded ({per_minute} per minute per peer, with a higher limit per \
         address prefix); try again in a minute"
    )]
    Rate {
        name: &'static str,
        per_minute: usize,
    },
    /// The concurrency limit was exceeded.
    #[error(
        "{name}: too many concurrent requests ({at_once} per peer, with a higher limit per address \
         prefix); wait for a response"
    )]
    Concurrency { name: &'static str, at_once: usize },
    /// The peer's requests in progress are too large together.
    #[error(
        "{name}: the requests in progress exceed {IN_WORK_MIB_MAX} MiB per peer; wait for a \
         response"
    )]
    Bytes { name: &'static str },
}

#[derive(Debug)]
struct Usage {
    in_work: Pool,
    bytes_in_work: Pool,
    of_minute: Pool,
}

impl Usage {
    fn new(rate_limit: &RateLimit) -> Self {
        Self {
            in_work: pool(rate_limit.at_once),
            bytes_in_work: pool(IN_WORK_MIB_MAX << 20),
            of_minute: pool(rate_limit.per_minute),
        }
    }
}

fn pool(of_peer: usize) -> Pool {
    let of_prefix = of_peer.saturating_mul(PREFIX_MULTIPLIER);
    Pool::new(Shares {
        of_peer,
        of_prefix,
        of_unregistered: usize::MAX,
        of_all: usize::MAX,
    })
}

/// Usage in the current one-minute window, and requests in progress.
#[derive(Debug, Default)]
struct UsageTable {
    since: Option<Instant>,
    by_name: HashMap<&'static str, Usage>,
}

impl UsageTable {
    fn admit(
        &mut self,
        now: Instant,
        rate_limit: &RateLimit,
        remote: &Remote,
    ) -> Result<(), RateLimitError> {
        let &RateLimit {
            name,
            from,
            per_minute,
            at_once,
        } = rate_limit;
        if remote.class < from {
            return Err(RateLimitError::PeerClass { name, from });
        }

        if self
            .since
            .is_none_or(|since| now.saturating_duration_since(since) >= MINUTE)
        {
            self.since = Some(now);
            // Clearing the window also drops the entries of disconnected peers.
            for usage in self.by_name.values_mut() {
                usage.of_minute.clear();
            }
        }

        let usage = self
            .by_name
            .entry(name)
            .or_insert_with(|| Usage::new(rate_limit));
        if !usage.in_work.take(remote, 1) {
            return Err(RateLimitError::Concurrency { name, at_once });
        }
        if !usage.of_minute.take(remote, 1) {
            usage.in_work.give_back(remote, 1);
            return Err(RateLimitError::Rate { name, per_minute });
        }
        Ok(())
    }

    fn done(&mut self, name: &'static str, remote: &Remote, bytes: usize) {
        if let Some(usage) = self.by_name.get_mut(name) {
            usage.bytes_in_work.give_back(remote, bytes);
            usage.in_work.give_back(remote, 1);
        }
    }
}

/// The rate limiter of a node. Clones share its state.
#[derive(Clone, Debug, Default)]
pub(crate) struct RateLimits(Arc<Mutex<UsageTable>>);

impl RateLimits {
    pub(crate) fn admit(
        &self,
        rate_limit: &RateLimit,
        remote: Remote,
    ) -> Result<Permit, RateLimitError> {
        self.0.lock().admit(clock::now(), rate_limit, &remote)?;
        Ok(Permit {
            rate_limits: self.clone(),
            name: rate_limit.name,
            remote,
            bytes: 0,
        })
    }

    /// Counts an undecodable message of `bytes` bytes. Fails if the peer has exceeded the limit for
    /// this cause.
    pub(crate) fn admit_undecodable(
        &self,
        cause: Undecodable,
        remote: Remote,
        bytes: usize,
    ) -> Result<(), RateLimitError> {
        let limit = match cause {
            Undecodable::Unknown => UNSUPPORTED_LIMIT,
            Undecodable::Malformed => MALFORMED_LIMIT,
        };
        for _ in 0..=bytes / UNDECODABLE_UNIT_BYTES {
            drop(self.admit(&limit, remote)?);
        }
        Ok(())
    }
}

/// A permit to process one message. Dropping it releases the concurrency slot.
#[derive(Debug)]
#[must_use = "dropping the permit releases the concurrency slot"]
pub struct Permit {
    rate_limits: RateLimits,
    name: &'static str,
    remote: Remote,
    bytes: usize,
}

impl Permit {
    /// Also counts the size of the request until the permit is dropped.
    pub(crate) fn with_bytes(mut self, bytes: usize) -> Result<Self, RateLimitError> {
        let mut uses = self.rate_limits.0.lock();
        let fits = uses
            .by_name
            .get_mut(self.name)
            .is_some_and(|usage| usage.bytes_in_work.take(&self.remote, bytes));
        drop(uses);
        if !fits {
            return Err(RateLimitError::Bytes { name: self.name });
        }
        self.bytes = bytes;
        Ok(self)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.rate_limits
            .0
            .lock()
            .done(self.name, &self.remote, self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::address_prefix::AddressPrefix;
    use libp2p::PeerId;

    const RATE_LIMIT: RateLimit = RateLimit {
        name: "test",
        from: PeerClass::Unregistered,
        per_minute: 5,
        at_once: 2,
    };

    fn unregistered(range: u8) -> Remote {
        Remote {
            peer: PeerId::random(),
            prefix: AddressPrefix::V4([range; 3]),
            class: PeerClass::Unregistered,
        }
    }

    #[test]
    fn limits_rate_and_concurrency_per_peer_and_prefix() {
        let mut uses = UsageTable::default();
        let t = clock::now();
        let peer = unregistered(1);
        let mut ask = |at: Duration, remote: &Remote, is_done: bool| {
            let asked = uses.admit(t + at, &RATE_LIMIT, remote);
            if asked.is_ok() && is_done {
                uses.done("test", remote, 0);
            }
            asked
        };
        let soon = Duration::ZERO;
        let next = MINUTE;
        assert_eq!(
            [(); 3].map(|()| ask(soon, &peer, false).is_ok()),
            [true, true, false]
        );
        assert!(matches!(
            ask(soon, &peer, false),
            Err(RateLimitError::Concurrency { at_once: 2, .. })
        ));
        let other = unregistered(2);
        assert_eq!(
            (0..9).filter(|_| ask(soon, &other, true).is_ok()).count(),
            5
        );
        assert!(matches!(
            ask(soon, &other, true),
            Err(RateLimitError::Rate { per_minute: 5, .. })
        ));
        assert_eq!(
            (0..99)
                .filter(|_| ask(soon, &unregistered(2), true).is_ok())
                .count(),
            15,
            "20 of one address range"
        );
        assert!(ask(next, &other, true).is_ok());
        assert!(
            matches!(
                ask(next, &peer, true),
                Err(RateLimitError::Concurrency { .. })
            ),
            "a minute ends no work"
        );
    }

    #[test]
    fn member_only_limit_rejects_unregistered_peers() {
        let rate_limit = RateLimit {
            from: PeerClass::Member,
            ..RATE_LIMIT
        };
        let rate_limits = RateLimits::default();
        let refused = rate_limits.admit(&rate_limit, unregistered(1)).unwrap_err();
        assert_eq!(
            refused.to_string(),
            "test: only registered nodes may send this request"
        );
        let member = Remote {
            class: PeerClass::Member,
            ..unregistered(1)
        };
        let passes = [
            rate_limits.admit(&rate_limit, member),
            rate_limits.admit(&rate_limit, member),
        ];
        assert!(rate_limits.admit(&rate_limit, member).is_err());
        drop(passes);
        assert!(rate_limits.admit(&rate_limit, member).is_ok());
    }

    #[test]
    fn requests_in_progress_are_limited_in_bytes() {
        let limit = RateLimit {
            name: "large",
            from: PeerClass::Member,
            per_minute: usize::MAX,
            at_once: 256,
        };
        let limits = RateLimits::default();
        let admit = |peer| {
            let remote = Remote {
                peer,
                prefix: crate::AddressPrefix::Other,
                class: PeerClass::Member,
            };
            limits
                .admit(&limit, remote)
                .and_then(|permit| permit.with_bytes(1 << 20))
        };
        let flooder = crate::PeerId::random();
        let mut held: Vec<Permit> = (0..256).filter_map(|_| admit(flooder).ok()).collect();
        assert_eq!(held.len(), IN_WORK_MIB_MAX);
        assert!(admit(crate::PeerId::random()).is_ok());
        held.pop();
        assert!(admit(flooder).is_ok());
    }
}
