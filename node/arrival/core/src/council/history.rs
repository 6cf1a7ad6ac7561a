//! Per-agent event history, used to set answer deadlines and for rate limiting.

use std::collections::VecDeque;

use mesh30k_types::time::MeshTimeUs;

/// Maximum number of events per hour that other nodes may send to one program. The limit is needed because events are
/// free of charge.
const EVENTS_PER_HOUR: usize = 60;
/// Higher hourly limit for events from the program's own node. It guards against a client stuck in a loop.
const OWN_EVENTS_PER_HOUR: usize = 600;
const HOUR_US: i64 = 3_600_000_000;
/// Minimum time allowed for an answer. Even a fast program may first have to be restarted.
const MIN_NEEDS_US: i64 = 1_000_000;

#[derive(Debug, Default)]
pub(super) struct History {
    /// How long the program ran before its last event timed out. Zero if it answered that event.
    pub(super) stopped_after_us: i64,
    asked: VecDeque<MeshTimeUs>,
}

impl History {
    /// Returns the time to allow for an answer. This is twice the observed time, because some questions take longer
    /// than others.
    pub(super) fn needs_us(&self, work_us: i64) -> i64 {
        work_us.max(self.stopped_after_us).saturating_mul(2).max(MIN_NEEDS_US)
    }

    /// Counts one event against the hourly limit. Returns `false` if the limit is reached.
    pub(super) fn spend(&mut self, now: MeshTimeUs, is_own: bool) -> bool {
        self.asked.retain(|at| now.since_us(*at) < HOUR_US);
        let has_budget = self.asked.len() < if is_own { OWN_EVENTS_PER_HOUR } else { EVENTS_PER_HOUR };
        if has_budget {
            self.asked.push_back(now);
        }
        has_budget
    }
}
