//! A minimum read rate for answers, so that a slow reader cannot keep a slot for days.

use std::time::Duration;

/// The longest that an agent waits for its requester. It covers several network gaps.
const WAIT_MAX: Duration = Duration::from_secs(120);
/// Each byte of the answer allows this much more waiting. That is 4 kB/s, or about 20 streamed
/// tokens per second.
const WAIT_US_PER_BYTE: u64 = 250;

/// A token bucket with the time that an agent may still wait for its requester to read.
pub(super) struct WaitBudget {
    left: Duration,
}

impl WaitBudget {
    pub(super) const FULL: Self = Self { left: WAIT_MAX };

    pub(super) const fn left(&self) -> Duration {
        self.left
    }

    pub(super) fn on_produced(&mut self, bytes: usize) {
        let earned = Duration::from_micros(WAIT_US_PER_BYTE.saturating_mul(bytes as u64));
        self.left = self.left.saturating_add(earned).min(WAIT_MAX);
    }

    pub(super) const fn on_waited(&mut self, waited: Duration) {
        self.left = self.left.saturating_sub(waited);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_S: u64 = 3_600;

    /// Returns after how many seconds a requester that reads `bytes` every ten seconds is cut off,
    /// within an hour.
    fn cut_off_after_s(bytes: usize) -> Option<u64> {
        let mut budget = WaitBudget::FULL;
        (10..HOUR_S).step_by(10).find(|_| {
            budget.on_produced(bytes);
            budget.on_waited(Duration::from_secs(10));
            budget.left().is_zero()
        })
    }

    #[test]
    fn only_a_reader_below_the_minimum_rate_is_cut_off() {
        assert_eq!(cut_off_after_s(200), Some(130));
        assert_eq!(cut_off_after_s(40_000), None);
    }
}
