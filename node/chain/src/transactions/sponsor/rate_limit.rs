//! Rate limiting of sponsored registrations: an hourly limit per address prefix, the ledger's limit
//! per minute, and a proof-of-work difficulty that rises with load.

use std::collections::{BTreeMap, VecDeque};

use mesh30k_ledger::types::{AccountId, TimeMs};
use mesh30k_p2p::AddressPrefix;

const HOUR_MS: u64 = 3_600_000;
const MINUTE_MS: u64 = 60_000;
/// The window in which the ledger's limit per minute is applied. The ledger counts a registration
/// when a block includes it, so the window has a margin for that delay.
const QUOTA_WINDOW_MS: u64 = MINUTE_MS + 5_000;
/// Baseline rate of registrations per minute. Above it, the puzzle difficulty doubles each time the
/// rate doubles.
const BASELINE_PER_MINUTE: usize = 10;
/// Maximum puzzle difficulty, as a multiple of the base difficulty set by governance. At this
/// difficulty, a small machine needs up to half a minute.
pub const DIFFICULTY_FACTOR_MAX: u64 = 8;
/// Maximum number of requests that the rate limiter tracks. At the limit, the oldest are dropped
/// even if they are less than an hour old.
const TRACKED_MAX: usize = 65_536;

/// The limits derived from the ledger's parameters and the number of validators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SponsorLimits {
    /// Base puzzle difficulty in expected attempts. 0 disables the puzzle.
    pub(super) tries: u64,
    /// This validator's hourly request limit per IP address prefix. 0 means unlimited.
    pub(super) per_prefix: u64,
}

impl SponsorLimits {
    /// Divides the network-wide limit per IP address prefix among the validators, so that a client
    /// cannot exceed the limit by asking each validator in turn.
    pub(super) fn new(tries: u64, registrations_per_prefix: u64, validators: usize) -> Self {
        let share = registrations_per_prefix
            .checked_div(validators.max(1) as u64)
            .unwrap_or(0);
        Self {
            tries,
            per_prefix: share.max(registrations_per_prefix.min(1)),
        }
    }
}

/// The reason a request is declined without being processed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Declined {
    #[error(
        "rate limit reached: this validator processes at most {limit} registrations per hour from \
         {prefix}; try another validator, or try again within an hour"
    )]
    Prefix { prefix: AddressPrefix, limit: u64 },
    #[error(
        "many nodes are registering, and each validator sponsors at most {limit} per minute; \
         the node retries automatically"
    )]
    Quota { limit: u64 },
    #[error("the registration rate is high, so the puzzle now requires {tries} attempts")]
    MoreWorkRequired { tries: u64 },
}

/// Sliding-window rate limiter for the sponsorship requests of the last hour.
#[derive(Debug, Default)]
pub(super) struct SponsorRateLimiter {
    /// Admitted requests, oldest first.
    taken: VecDeque<(TimeMs, AddressPrefix)>,
    of_prefix: BTreeMap<AddressPrefix, u64>,
    /// The time, account and nonce of the sponsorships in the last [`QUOTA_WINDOW_MS`], oldest
    /// first. The quota bounds their number.
    sponsored: VecDeque<(TimeMs, (AccountId, u64))>,
}

impl SponsorRateLimiter {
    /// Checks the ledger parameter `sponsored_per_minute`. The ledger would reject a registration
    /// above it, but the validator would still pay the fee, and the node would lose its nonce and
    /// its proof of work.
    ///
    /// # Errors
    /// Returns [`Declined::Quota`].
    pub(super) fn check_quota(&self, now: TimeMs, limit: u64) -> Result<(), Declined> {
        if (self.sponsored_within(now, QUOTA_WINDOW_MS) as u64) < limit {
            Ok(())
        } else {
            Err(Declined::Quota { limit })
        }
    }

    /// Admits a request. `tries` is the claimed difficulty of its puzzle solution. An admitted
    /// request counts against the limit even if it is rejected later.
    ///
    /// # Errors
    /// Returns [`Declined`]. A declined request does not count against the limit.
    pub(super) fn take(
        &mut self,
        now: TimeMs,
        prefix: AddressPrefix,
        tries: u64,
        limits: SponsorLimits,
    ) -> Result<(), Declined> {
        self.forget(now);
        let count = self.of_prefix.get(&prefix).copied().unwrap_or(0);
        if limits.per_prefix > 0 && count >= limits.per_prefix {
            return Err(Declined::Prefix {
                prefix,
                limit: limits.per_prefix,
            });
        }
        let needed = limits.tries.saturating_mul(self.difficulty_factor(now));
        if tries < needed {
            return Err(Declined::MoreWorkRequired { tries: needed });
        }
        self.taken.push_back((now, prefix));
        self.of_prefix.insert(prefix, count.saturating_add(1));
        Ok(())
    }

    /// Calls `submit` if the quota allows it, and returns its result. Only a successful submission
    /// counts, and each `key` (account and nonce) counts once per window, so a replayed request
    /// cannot use up the quota.
    ///
    /// # Errors
    /// Returns [`Declined::Quota`].
    pub(super) fn submit_within_quota<T, E>(
        &mut self,
        now: TimeMs,
        limit: u64,
        key: (AccountId, u64),
        submit: impl FnOnce() -> Result<T, E>,
    ) -> Result<Result<T, E>, Declined> {
        if self
            .sponsored
            .iter()
            .any(|(at, known)| *known == key && now.since_ms(*at) < QUOTA_WINDOW_MS)
        {
            return Ok(submit());
        }
        self.check_quota(now, limit)?;
        Ok(submit().inspect(|_| self.on_sponsored(now, key)))
    }

    /// Records a granted sponsorship. Only granted sponsorships raise the difficulty; otherwise an
    /// attacker could raise it for free by sending invalid solutions.
    fn on_sponsored(&mut self, now: TimeMs, key: (AccountId, u64)) {
        while self
            .sponsored
            .front()
            .is_some_and(|(at, _)| now.since_ms(*at) >= QUOTA_WINDOW_MS)
        {
            self.sponsored.pop_front();
        }
        self.sponsored.push_back((now, key));
    }

    fn sponsored_within(&self, now: TimeMs, window_ms: u64) -> usize {
        self.sponsored.len().saturating_sub(
            self.sponsored
                .partition_point(|(at, _)| now.since_ms(*at) >= window_ms),
        )
    }

    /// Returns the current difficulty multiplier.
    fn difficulty_factor(&self, now: TimeMs) -> u64 {
        let doublings =
            (self.sponsored_within(now, MINUTE_MS) / BASELINE_PER_MINUTE).checked_ilog2();
        doublings
            .map_or(1, |doublings| 2_u64.saturating_pow(doublings))
            .min(DIFFICULTY_FACTOR_MAX)
    }

    fn forget(&mut self, now: TimeMs) {
        while let Some((at, prefix)) = self.taken.front().copied()
            && (now.since_ms(at) >= HOUR_MS || self.taken.len() >= TRACKED_MAX)
        {
            self.taken.pop_front();
            if let Some(count) = self.of_prefix.get_mut(&prefix) {
                *count = count.saturating_sub(1);
                if *count == 0 {
                    self.of_prefix.remove(&prefix);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
