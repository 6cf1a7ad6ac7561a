//! What an agent did lately: the figures of the registry.

use crate::delay::QuantileRing;
use crate::registry::{DriftWindow, Outcomes};

/// Outcomes and durations of an agent's last pieces of work.
#[derive(Clone, Debug, Default)]
pub struct TrackRecord {
    outcomes: Outcomes,
    work_us: QuantileRing,
    drift: DriftWindow,
    /// Pieces done in all.
    pub done: u64,
    /// Pieces failed or lost in all.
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

    /// Median and 95th percentile of the time it took, once it did anything.
    #[must_use]
    pub fn work_us(&self) -> Option<(u64, u64)> {
        let sorted = self.work_us.sorted();
        let at = |percent: usize| sorted.get(sorted.len().saturating_mul(percent) / 100).map(|us| *us as u64);
        at(50).zip(at(95))
    }

    /// Share of successes in the hour before `now_us`, with a newcomer's prior.
    #[must_use]
    pub fn reliability_ppm(&self, now_us: u64) -> u32 {
        self.outcomes.reliability_ppm(now_us)
    }

    #[must_use]
    pub fn drift_ppm(&self) -> u32 {
        self.drift.drift_ppm()
    }
}
