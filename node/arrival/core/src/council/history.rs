//! Per-agent council history, used to set answer deadlines and for rate limiting.

use mesh30k_types::time::MeshTimeUs;

use crate::hosted::HourlyLimit;

/// Maximum number of councils per hour that other nodes may send to one program. The limit is needed because
/// councils are free of charge.
const QUESTIONS_PER_HOUR: usize = 60;
/// Higher hourly limit for councils from the program's own node. It guards against a client stuck in a loop.
const OWN_QUESTIONS_PER_HOUR: usize = 600;
/// Minimum time allowed for an answer. Even a fast program may first have to be restarted.
const MIN_NEEDS_US: i64 = 1_000_000;

#[derive(Debug, Default)]
pub(super) struct History {
    /// How long the program ran before its last council timed out. Zero if it answered that council.
    pub(super) stopped_after_us: i64,
    asked: HourlyLimit,
}

impl History {
    /// Returns the time to allow for an answer. This is twice the observed time, because some questions take longer
    /// than others.
    pub(super) fn needs_us(&self, work_us: i64) -> i64 {
        work_us.max(self.stopped_after_us).saturating_mul(2).max(MIN_NEEDS_US)
    }

    /// Counts one council against the hourly limit. Returns `false` if the limit is reached.
    pub(super) fn spend(&mut self, now: MeshTimeUs, is_own: bool) -> bool {
        self.asked.spend(now, if is_own { OWN_QUESTIONS_PER_HOUR } else { QUESTIONS_PER_HOUR })
    }
}
