//! A sliding-window rate limit on the events of one agent.

use std::collections::VecDeque;

use mesh30k_types::time::MeshTimeUs;

const HOUR_US: i64 = 3_600_000_000;

/// The times of an agent's events in the last hour.
#[derive(Debug, Default)]
pub(super) struct HourlyLimit(VecDeque<MeshTimeUs>);

impl HourlyLimit {
    /// Counts one event. Returns `false` instead if the last hour already has `limit` events.
    pub(super) fn spend(&mut self, now: MeshTimeUs, limit: usize) -> bool {
        while self
            .0
            .front()
            .is_some_and(|at| now.since_us(*at) >= HOUR_US)
        {
            self.0.pop_front();
        }
        let has_budget = self.0.len() < limit;
        if has_budget {
            self.0.push_back(now);
        }
        has_budget
    }
}
