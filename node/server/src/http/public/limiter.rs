//! The rate limits of one class of requests on the public port. Sans-IO.
//!
//! Each address prefix has a token bucket for requests, one for CPU time, and a limit on concurrent
//! requests. All addresses together have the same three. A request needs one token to start. Its
//! CPU time and the size of its response are charged afterwards, so no route needs a weight, and a
//! bucket can go into debt.
//!
//! While more than half of a total is used, every prefix gets only a fraction of its limits. A few
//! busy prefixes therefore cannot take the rest from newcomers.

use std::collections::BTreeMap;

use mesh30k_p2p::AddressPrefix;
use mesh30k_runtime::access::{PublicClass, Quota};

const SECOND_US: u64 = 1_000_000;
/// Factor by which the limits of a prefix shrink while a total is scarce.
const SCARCE_DIVISOR: u64 = 8;

/// What a request has used.
#[derive(Clone, Copy, Default)]
pub(super) struct Cost {
    pub(super) requests: u64,
    pub(super) cpu_us: u64,
}

/// The limit that a request would exceed, with the seconds after which a retry can succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    Prefix { retry_s: u64 },
    Total { retry_s: u64 },
}

/// The usage of one class. Times are monotonic.
pub(super) struct Limiter {
    class: PublicClass,
    total: Usage,
    /// Only an admitted request adds an entry, so the total limit bounds the size.
    prefixes: BTreeMap<AddressPrefix, Usage>,
    swept_us: u64,
}

/// Each bucket is stored as the time at which it is full again.
#[derive(Clone, Copy, Default)]
struct Usage {
    requests_full_us: u64,
    cpu_full_us: u64,
    in_progress: u64,
}

impl Limiter {
    pub(super) fn new(class: PublicClass) -> Self {
        Self {
            class,
            total: Usage::default(),
            prefixes: BTreeMap::new(),
            swept_us: 0,
        }
    }

    /// Starts a request, which lasts until [`Self::finish`]. A refusal costs nothing.
    pub(super) fn admit(&mut self, now_us: u64, prefix: AddressPrefix) -> Result<(), Refusal> {
        if now_us.saturating_sub(self.swept_us) >= SECOND_US {
            self.swept_us = now_us;
            self.prefixes.retain(|_, usage| !usage.is_idle(now_us));
        }

        let divisor = self.divisor(now_us);
        let own = self.prefixes.get(&prefix).copied().unwrap_or_default();
        if let Some(retry_s) = own.retry_s(now_us, &self.class.of_prefix, divisor) {
            return Err(Refusal::Prefix { retry_s });
        }
        if let Some(retry_s) = self.total.retry_s(now_us, &self.class.of_all, 1) {
            return Err(Refusal::Total { retry_s });
        }

        self.prefixes.entry(prefix).or_default().in_progress += 1;
        self.total.in_progress += 1;
        let cost = Cost {
            requests: 1,
            cpu_us: 0,
        };
        self.charge(now_us, prefix, cost);
        Ok(())
    }

    /// Charges a request that is in progress.
    pub(super) fn charge(&mut self, now_us: u64, prefix: AddressPrefix, cost: Cost) {
        let divisor = self.divisor(now_us);
        if let Some(own) = self.prefixes.get_mut(&prefix) {
            own.charge(now_us, &self.class.of_prefix, divisor, cost);
        }
        self.total.charge(now_us, &self.class.of_all, 1, cost);
    }

    pub(super) fn finish(&mut self, prefix: AddressPrefix) {
        if let Some(own) = self.prefixes.get_mut(&prefix) {
            own.in_progress = own.in_progress.saturating_sub(1);
        }
        self.total.in_progress = self.total.in_progress.saturating_sub(1);
    }

    fn divisor(&self, now_us: u64) -> u64 {
        if self.total.is_half_used(now_us, &self.class.of_all) {
            SCARCE_DIVISOR
        } else {
            1
        }
    }
}

impl Usage {
    /// Returns the seconds until a request fits into `quota / divisor`, or `None` if it fits now.
    fn retry_s(&self, now_us: u64, quota: &Quota, divisor: u64) -> Option<u64> {
        let with_request_us = self.requests_full_us.max(now_us) + requests_us(quota, divisor);
        let for_request_us = with_request_us.saturating_sub(now_us + requests_window_us(quota));
        let for_cpu_us = self
            .cpu_full_us
            .saturating_sub(now_us + cpu_window_us(quota));

        let wait_us = for_request_us.max(for_cpu_us);
        let is_crowded = self.in_progress * divisor >= quota.at_once as u64;
        (wait_us > 0 || is_crowded).then(|| wait_us.div_ceil(SECOND_US).max(1))
    }

    fn charge(&mut self, now_us: u64, quota: &Quota, divisor: u64, cost: Cost) {
        self.requests_full_us =
            self.requests_full_us.max(now_us) + requests_us(quota, cost.requests * divisor);
        self.cpu_full_us = self.cpu_full_us.max(now_us) + cpu_us(quota, cost.cpu_us * divisor);
    }

    const fn is_half_used(&self, now_us: u64, quota: &Quota) -> bool {
        self.requests_full_us > now_us + requests_window_us(quota) / 2
            || self.cpu_full_us > now_us + cpu_window_us(quota) / 2
            || self.in_progress > quota.at_once as u64 / 2
    }

    const fn is_idle(&self, now_us: u64) -> bool {
        self.in_progress == 0 && self.requests_full_us <= now_us && self.cpu_full_us <= now_us
    }
}

/// Returns the time in which a bucket regains this many requests.
const fn requests_us(quota: &Quota, requests: u64) -> u64 {
    requests * SECOND_US / quota.requests_per_s
}

/// Returns the time in which a bucket regains this much CPU time.
const fn cpu_us(quota: &Quota, used_us: u64) -> u64 {
    used_us * 1_000 / quota.cpu_ms_per_s
}

const fn requests_window_us(quota: &Quota) -> u64 {
    requests_us(quota, quota.requests_burst)
}

const fn cpu_window_us(quota: &Quota) -> u64 {
    cpu_us(quota, quota.cpu_burst_ms * 1_000)
}

#[cfg(test)]
mod tests {
    use mesh30k_runtime::access::{PUBLIC_FILES, PUBLIC_READS, PUBLIC_TRANSACTIONS};

    use super::*;

    const fn prefix(number: u16) -> AddressPrefix {
        let [high, low] = number.to_be_bytes();
        AddressPrefix::V4([10, high, low])
    }

    /// Sends requests that end at once until one is refused, and returns how many were admitted.
    fn drain(limiter: &mut Limiter, now_us: u64, prefix: AddressPrefix) -> u64 {
        let mut admitted = 0;
        while limiter.admit(now_us, prefix).is_ok() {
            limiter.finish(prefix);
            admitted += 1;
        }
        admitted
    }

    #[test]
    fn flood_from_one_prefix_does_not_lock_out_others() {
        for class in [PUBLIC_FILES, PUBLIC_READS, PUBLIC_TRANSACTIONS] {
            let quota = class.of_prefix;
            let mut limiter = Limiter::new(class);
            assert_eq!(drain(&mut limiter, 0, prefix(1)), quota.requests_burst);
            assert_eq!(
                limiter.admit(0, prefix(1)),
                Err(Refusal::Prefix { retry_s: 1 })
            );
            assert_eq!(drain(&mut limiter, 0, prefix(2)), quota.requests_burst);
            assert_eq!(
                drain(&mut limiter, SECOND_US, prefix(1)),
                quota.requests_per_s
            );
        }
    }

    #[test]
    fn expensive_request_is_paid_for_afterwards() {
        let cpu = Cost {
            requests: 0,
            cpu_us: 3_600_000,
        };
        let bytes = Cost {
            requests: 398,
            cpu_us: 0,
        };
        for cost in [cpu, bytes] {
            let mut limiter = Limiter::new(PUBLIC_READS);
            limiter.admit(0, prefix(1)).unwrap();
            limiter.charge(0, prefix(1), cost);
            limiter.finish(prefix(1));

            assert_eq!(
                limiter.admit(0, prefix(1)),
                Err(Refusal::Prefix { retry_s: 4 })
            );
            assert!(limiter.admit(0, prefix(2)).is_ok());
            assert!(limiter.admit(3 * SECOND_US, prefix(1)).is_err());
            assert!(limiter.admit(4 * SECOND_US, prefix(1)).is_ok());
        }
    }

    #[test]
    fn long_polls_count_until_they_end() {
        let mut limiter = Limiter::new(PUBLIC_READS);
        for _ in 0..PUBLIC_READS.of_prefix.at_once {
            limiter.admit(0, prefix(1)).unwrap();
        }
        let later_us = 60 * SECOND_US;
        assert!(limiter.admit(later_us, prefix(1)).is_err());
        limiter.finish(prefix(1));
        assert!(limiter.admit(later_us, prefix(1)).is_ok());
    }

    #[test]
    fn many_prefixes_stay_within_the_total_and_are_forgotten() {
        let mut limiter = Limiter::new(PUBLIC_READS);
        let admitted: u64 = (0..5_000)
            .map(|number| drain(&mut limiter, 0, prefix(number)))
            .sum();
        assert_eq!(admitted, PUBLIC_READS.of_all.requests_burst);
        assert_eq!(
            limiter.admit(0, prefix(5_000)),
            Err(Refusal::Total { retry_s: 1 })
        );

        limiter.admit(60 * SECOND_US, prefix(0)).unwrap();
        assert_eq!(limiter.prefixes.len(), 1);
    }

    #[test]
    fn hundred_flooding_prefixes_leave_room_for_a_newcomer() {
        let mut limiter = Limiter::new(PUBLIC_TRANSACTIONS);
        for step in 0..600 {
            let now_us = step * SECOND_US / 10;
            for number in 0..100 {
                drain(&mut limiter, now_us, prefix(number));
            }
            if step % 20 == 19 {
                assert_eq!(limiter.admit(now_us, prefix(100)), Ok(()), "{step}");
                limiter.finish(prefix(100));
            }
        }
    }
}
