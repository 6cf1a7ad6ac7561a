//! Capped exponential backoff, with optional jitter.
//!
//! Every delay that doubles comes from this crate: retries, redials, restarts, and timeouts that
//! grow. The crate reads no clock and takes its seed as an argument, so sans-IO state machines stay
//! deterministic.
//!
//! - [`Backoff`] is the policy. It maps a number of earlier delays to the next delay, and is
//!   usually a constant.
//! - [`JitteredBackoff`] counts the delays itself and adds jitter. Use it where many clients fail
//!   at the same moment and would otherwise retry together.
//!
//! ```
//! use mesh30k_backoff::Backoff;
//!
//! const RETRY: Backoff = Backoff::from_millis(100, 500);
//! assert_eq!([0, 1, 2, 3].map(|earlier| RETRY.delay_ms(earlier)), [100, 200, 400, 500]);
//!
//! let mut backoff = RETRY.with_jitter(7);
//! assert!((50..=150).contains(&backoff.next_delay().as_millis()));
//! ```
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod split_mix;

use std::time::Duration;

pub use self::split_mix::SplitMix;

/// A delay that starts at `first` and doubles up to `max`. Its resolution is one microsecond.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    first_us: u64,
    max_us: u64,
}

impl Backoff {
    /// Creates a policy. No delay exceeds `max`, even if `first` does.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self {
            first_us: saturating_micros(first),
            max_us: saturating_micros(max),
        }
    }

    /// Creates a policy from times in ms.
    pub const fn from_millis(first_ms: u64, max_ms: u64) -> Self {
        Self::new(
            Duration::from_millis(first_ms),
            Duration::from_millis(max_ms),
        )
    }

    /// Returns the delay that follows `earlier` delays: `min(first * 2^earlier, max)`.
    pub const fn delay(self, earlier: u32) -> Duration {
        Duration::from_micros(self.delay_us(earlier))
    }

    /// Returns [`Self::delay`] in whole ms.
    pub const fn delay_ms(self, earlier: u32) -> u64 {
        self.delay_us(earlier) / 1_000
    }

    /// Returns [`Self::delay`] in µs.
    pub const fn delay_us(self, earlier: u32) -> u64 {
        let uncapped_us = self.first_us.saturating_mul(2_u64.saturating_pow(earlier));
        if uncapped_us < self.max_us {
            uncapped_us
        } else {
            self.max_us
        }
    }

    /// Starts a sequence of delays with jitter. `seed` must differ between clients, or they all
    /// retry at the same times.
    #[must_use]
    pub const fn with_jitter(self, seed: u64) -> JitteredBackoff {
        JitteredBackoff {
            policy: self,
            earlier: 0,
            rng: SplitMix::new(seed),
        }
    }
}

/// The delays of a [`Backoff`] with ±50 % jitter, which avoids a thundering herd. A delay can reach
/// 1.5 times `max`.
#[derive(Clone, Debug)]
pub struct JitteredBackoff {
    policy: Backoff,
    earlier: u32,
    rng: SplitMix,
}

impl JitteredBackoff {
    /// Returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        let nominal_us = self.policy.delay_us(self.earlier);
        self.earlier = self.earlier.saturating_add(1);
        let jitter_us = self.rng.below(nominal_us.saturating_add(1));
        Duration::from_micros((nominal_us / 2).saturating_add(jitter_us))
    }

    /// Starts again at the first delay.
    pub const fn reset(&mut self) {
        self.earlier = 0;
    }
}

const fn saturating_micros(duration: Duration) -> u64 {
    duration
        .as_secs()
        .saturating_mul(1_000_000)
        .saturating_add(duration.subsec_micros() as u64)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const RETRY: Backoff = Backoff::from_millis(100, 5_000);

    proptest! {
        #[test]
        fn delay_doubles_up_to_the_cap(first_us: u64, max_us: u64, shift in 0_u32..64) {
            let first_us = first_us >> shift;
            let backoff = Backoff::new(Duration::from_micros(first_us), Duration::from_micros(max_us));
            let mut expected_us = first_us.min(max_us);
            for earlier in 0..100 {
                prop_assert_eq!(backoff.delay_us(earlier), expected_us);
                expected_us = expected_us.saturating_mul(2).min(max_us);
            }
            prop_assert_eq!(backoff.delay_us(u32::MAX), expected_us);
        }

        #[test]
        fn delays_double_within_jitter_bounds(seed: u64, steps in 1_u32..40) {
            let mut backoff = RETRY.with_jitter(seed);
            for earlier in 0..steps {
                let nominal = RETRY.delay(earlier);
                let delay = backoff.next_delay();
                prop_assert!(delay >= nominal / 2 && delay <= nominal * 3 / 2, "{delay:?} for nominal {nominal:?}");
            }
            backoff.reset();
            prop_assert!(backoff.next_delay() <= RETRY.delay(0) * 3 / 2);
        }
    }

    #[test]
    fn delays_are_deterministic_per_seed() {
        let run = |seed| {
            let mut backoff = RETRY.with_jitter(seed);
            (0..8).map(|_| backoff.next_delay()).collect::<Vec<_>>()
        };
        assert_eq!(run(7), run(7));
        assert_ne!(run(7), run(8));
    }

    #[test]
    fn longest_durations_saturate() {
        let backoff = Backoff::new(Duration::MAX, Duration::MAX);
        assert_eq!(backoff.delay_us(u32::MAX), u64::MAX);
        assert!(backoff.with_jitter(1).next_delay() > Duration::from_secs(1 << 40));
    }
}
