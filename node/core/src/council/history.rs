//! What one attached agent did in events: whether it was late, and how often it was asked.

use std::collections::VecDeque;

use crate::time::MeshTimeUs;

/// Events pay nothing, so a program that was in so many within an hour is in no more of others;
const EVENTS_PER_HOUR: usize = 60;
/// and after so many in none of its own node, where a client may be caught in a loop.
const OWN_EVENTS_PER_HOUR: usize = 600;
const HOUR_US: i64 = 3_600_000_000;
/// The least that a program is given: one that was quick may have to be started anew.
const MIN_NEEDS_US: i64 = 1_000_000;

#[derive(Debug, Default)]
pub(super) struct History {
    /// How long it had worked when its last event went on without it; 0 when it answered.
    pub(super) stopped_after_us: i64,
    asked: VecDeque<MeshTimeUs>,
}

impl History {
    /// Twice what it took, for questions differ.
    pub(super) fn needs_us(&self, work_us: i64) -> i64 {
        work_us.max(self.stopped_after_us).saturating_mul(2).max(MIN_NEEDS_US)
    }

    /// Takes one event from the budget; false when there is none left.
    pub(super) fn spend(&mut self, now: MeshTimeUs, is_own: bool) -> bool {
        self.asked.retain(|at| now.since_us(*at) < HOUR_US);
        let has_budget = self.asked.len() < if is_own { OWN_EVENTS_PER_HOUR } else { EVENTS_PER_HOUR };
        if has_budget {
            self.asked.push_back(now);
        }
        has_budget
    }
}
