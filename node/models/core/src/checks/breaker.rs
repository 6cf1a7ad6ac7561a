//! Circuit breaker for an agent whose answers fail its owner's checks. All times come from a
//! monotonic clock.
//!
//! The breakers in `mesh30k-membership-core` count failed hosts and probe with heartbeats, so they
//! do not fit answers.

use mesh30k_backoff::Backoff;
use mesh30k_ledger::types::SpanMs;

/// The breaker opens when `FAILURES_MAX` of the last `WINDOW` answers have failed.
const WINDOW: u32 = 10;
const FAILURES_MAX: u32 = 5;
/// Time until the first trial. It doubles after each failed trial.
const OPEN_BACKOFF: Backoff = Backoff::from_millis(10_000, 300_000);

/// A circuit breaker. Closed admits all work, open admits none, and half-open admits one job at a
/// time.
#[derive(Clone, Debug)]
pub enum Breaker {
    /// `failures` has one bit for each recent answer. The lowest bit is the latest.
    Closed { failures: u16 },
    /// The breaker is half-open after a delay from `since_us`, which grows with `failed_trials`.
    Open { since_us: u64, failed_trials: u32 },
}

impl Default for Breaker {
    fn default() -> Self {
        Self::Closed { failures: 0 }
    }
}

impl Breaker {
    /// Returns whether the agent may get a new job while it has `jobs` unfinished ones.
    pub const fn admits(&self, now_us: u64, jobs: usize) -> bool {
        match self.left_us(now_us) {
            None => true,
            Some(left_us) => left_us == 0 && jobs == 0,
        }
    }

    /// Records a checked answer, and returns whether the state has changed. While the breaker is
    /// open, it ignores the answers of earlier jobs.
    pub fn record(&mut self, now_us: u64, has_passed: bool) -> bool {
        *self = match *self {
            Self::Closed { failures } => {
                let failures = (failures << 1 | u16::from(!has_passed)) & !(u16::MAX << WINDOW);
                if failures.count_ones() < FAILURES_MAX {
                    *self = Self::Closed { failures };
                    return false;
                }
                Self::Open {
                    since_us: now_us,
                    failed_trials: 0,
                }
            }
            Self::Open { .. } if self.left_us(now_us) != Some(0) => return false,
            Self::Open { .. } if has_passed => Self::default(),
            Self::Open { failed_trials, .. } => Self::Open {
                since_us: now_us,
                failed_trials: failed_trials.saturating_add(1),
            },
        };
        true
    }

    /// Explains the state. Returns `None` if the breaker is closed.
    pub fn describe(&self, now_us: u64) -> Option<String> {
        let next = match self.left_us(now_us)? {
            0 => "half-open until an answer passes".to_owned(),
            left_us => format!(
                "open for {}",
                SpanMs(left_us.div_ceil(1_000_000).saturating_mul(1_000))
            ),
        };
        Some(format!(
            "circuit breaker is {next}, because {FAILURES_MAX} of {WINDOW} answers failed the \
             output checks"
        ))
    }

    const fn left_us(&self, now_us: u64) -> Option<u64> {
        match *self {
            Self::Closed { .. } => None,
            Self::Open {
                since_us,
                failed_trials,
            } => Some(
                OPEN_BACKOFF
                    .delay_us(failed_trials)
                    .saturating_sub(now_us.saturating_sub(since_us)),
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const OPEN_MAX_US: u64 = 300_000_000;

    proptest! {
        #[test]
        fn opens_exactly_when_half_of_the_window_has_failed(passes in prop::collection::vec(prop::bool::weighted(0.7), 0..60)) {
            let mut breaker = Breaker::default();
            for (index, has_passed) in passes.iter().enumerate() {
                let failed = passes[..=index].iter().rev().take(10).filter(|has_passed| !**has_passed).count();
                prop_assert_eq!(breaker.record(0, *has_passed), failed == 5);
                prop_assert_eq!(breaker.admits(0, 0), failed < 5);
                if failed == 5 {
                    break;
                }
            }
        }
    }

    #[test]
    fn failed_trials_back_off_and_a_passed_trial_closes() {
        let mut breaker = Breaker::Open {
            since_us: 0,
            failed_trials: 0,
        };
        let mut now_us = 0;
        for wait_s in [10, 20, 40, 80, 160, 300, 300] {
            now_us += wait_s * 1_000_000;
            assert!(!breaker.record(now_us - 1, true) && !breaker.admits(now_us - 1, 0));
            assert!(breaker.admits(now_us, 0) && !breaker.admits(now_us, 1));
            assert!(breaker.record(now_us, false));
        }
        assert!(breaker.record(now_us + OPEN_MAX_US, true));
        assert!(
            !breaker.record(now_us + OPEN_MAX_US, false) && breaker.admits(now_us + OPEN_MAX_US, 9)
        );
    }
}
