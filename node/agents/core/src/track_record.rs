//! Recent performance of an attached agent, as reported to the registry.

use mesh30k_arrival_core::delay::QuantileRing;
use mesh30k_membership_core::reliability::{DriftWindow, Outcomes};

/// Number of samples from which response times decide an agent's class.
const CLASS_SAMPLES_MIN: usize = 8;

/// Outcomes and durations of an agent's most recent work items.
#[derive(Clone, Debug, Default)]
pub struct TrackRecord {
    outcomes: Outcomes,
    actions: Outcomes,
    work_us: QuantileRing,
    prepare_us: QuantileRing,
    drift: DriftWindow,
    /// Total number of completed work items and actions.
    pub done: u64,
    /// Total number of failed or lost work items and actions.
    pub failed: u64,
}

impl TrackRecord {
    pub(super) fn on_done(&mut self, now_us: u64, wall_us: u64) {
        self.done = self.done.saturating_add(1);
        self.work_us.push(wall_us as f64);
        self.drift
            .push(self.work_us().map_or(wall_us, |(_, p95)| p95));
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

    /// Returns the median and 95th percentile of the work duration, or `None` if no work has
    /// completed.
    pub fn work_us(&self) -> Option<(u64, u64)> {
        median_and_p95(&self.work_us)
    }

    /// Records whether the agent's action in an event succeeded.
    pub fn on_action(&mut self, now_us: u64, is_success: bool) {
        let total = if is_success {
            &mut self.done
        } else {
            &mut self.failed
        };
        *total = total.saturating_add(1);
        self.actions.push(now_us, is_success);
    }

    /// Records how long the agent took to prepare for an event.
    pub fn on_prepared(&mut self, took_us: u64) {
        self.prepare_us.push(took_us as f64);
    }

    /// Returns the median and 95th percentile of the time to prepare, or `None` before the first
    /// event.
    pub fn prepare_us(&self) -> Option<(u64, u64)> {
        median_and_p95(&self.prepare_us)
    }

    /// Returns the times that decide the agent's class: those of its events or, with too few
    /// events, of its calls.
    pub fn response_us(&self) -> Option<(u64, u64)> {
        let mut samples = [&self.prepare_us, &self.work_us].into_iter();
        samples
            .find(|ring| ring.sorted().len() >= CLASS_SAMPLES_MIN)
            .and_then(median_and_p95)
    }

    /// Returns the success rate in the hour before `now_us`. The rate is smoothed with a prior, the
    /// default rate of a new agent, so that a few outcomes cannot dominate it. Returns `None`
    /// without data. Calls and actions have separate rates, and the lower one counts.
    pub fn reliability_ppm(&self, now_us: u64) -> Option<u32> {
        [&self.outcomes, &self.actions]
            .into_iter()
            .filter_map(|outcomes| outcomes.reliability_ppm(now_us))
            .min()
    }

    pub fn drift_ppm(&self) -> u32 {
        self.drift.drift_ppm()
    }
}

fn median_and_p95(times_us: &QuantileRing) -> Option<(u64, u64)> {
    let sorted = times_us.sorted();
    let at = |percent: usize| {
        sorted
            .get(sorted.len().saturating_mul(percent) / 100)
            .map(|us| *us as u64)
    };
    at(50).zip(at(95))
}
