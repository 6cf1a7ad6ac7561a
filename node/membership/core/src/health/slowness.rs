//! Latency anomaly detection. An agent is slow if its latency exceeds twice its moving median in
//! three consecutive reports.

use std::collections::VecDeque;

/// Number of reports in the moving median's window.
const WINDOW: usize = 16;
const HISTORY_MIN: usize = 6;
const SLOW_AFTER_REPORTS: u32 = 3;
/// Number of consecutive slow reports (ten minutes) after which the higher latency becomes the new
/// baseline.
const REBASELINE_AFTER_REPORTS: u32 = 120;
/// Minimum absolute latency increase that counts as slow. Scheduler noise alone can double a very
/// small latency.
const RISE_MIN_US: u64 = 50_000;

#[derive(Clone, Debug, Default)]
pub(super) struct Slowness {
    baseline_us: VecDeque<u64>,
    streak: u32,
}

impl Slowness {
    pub(super) fn observe(&mut self, delay_us: u64) {
        let mut sorted = Vec::from_iter(self.baseline_us.iter().copied());
        sorted.sort_unstable();
        let median = if sorted.len() >= HISTORY_MIN {
            sorted.get(sorted.len() / 2)
        } else {
            None
        };
        let is_above = median.is_some_and(|us| delay_us > us.saturating_add(RISE_MIN_US.max(*us)));
        self.streak = if is_above {
            self.streak.saturating_add(1)
        } else {
            0
        };
        if !is_above || self.streak > REBASELINE_AFTER_REPORTS {
            self.baseline_us.truncate(WINDOW - 1);
            self.baseline_us.push_front(delay_us);
        }
    }

    pub(super) const fn is_slow(&self) -> bool {
        self.streak >= SLOW_AFTER_REPORTS
    }
}
