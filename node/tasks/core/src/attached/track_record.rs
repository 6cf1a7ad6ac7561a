//! Recent performance of an attached agent, as reported to the registry.

use mesh30k_arrival_core::delay::QuantileRing;
use mesh30k_membership_core::reliability::{DriftWindow, Outcomes};

/// Outcomes and durations of an agent's most recent work items.
#[derive(Clone, Debug, Default)]
pub struct TrackRecord {
    outcomes: Outcomes,
    work_us: QuantileRing,
    drift: DriftWindow,
    /// Total number of completed work items.
    pub done: u64,
    /// Total number of failed or lost work items.
    pub failed: u64,
}

impl TrackRecord {
    pub(super) fn on_done(&mut self, now_us: u64, wall_us: u64) {
        self.done = self.done.saturating_add(1);
        self.work_us.push(wall_us as f64);
        self.drift.push(self.work_us().map_or(wall_us, |(_, p95)| p95));
        self.outcomes.push(now_us, true);
    }

    pub(super) fn on_failed(&mut self, now_us: u64) {
        self.failed = self.failed.saturating_add(1);
        self.outcomes.push(now_us, false);
    }

    /// Counts a failure that the input may have caused. It does not affect the reliability.
    pub(super) const fn on_refused(&mut self) {
        self.failed = self.failed.saturating_add(1);
    }

    /// Returns the median and 95th percentile of the work duration, or `None` if no work has completed.
    #[must_use]
    pub fn work_us(&self) -> Option<(u64, u64)> {
        let sorted = self.work_us.sorted();
        let at = |percent: usize| sorted.get(sorted.len().saturating_mul(percent) / 100).map(|us| *us as u64);
        at(50).zip(at(95))
    }

    /// Returns the success rate in the hour before `now_us`. The rate is smoothed with a prior, the default rate of a
    /// new agent, so that a few outcomes cannot dominate it.
    #[must_use]
    pub fn reliability_ppm(&self, now_us: u64) -> Option<u32> {
        self.outcomes.reliability_ppm(now_us)
    }

    #[must_use]
    pub fn drift_ppm(&self) -> u32 {
        self.drift.drift_ppm()
    }
}
