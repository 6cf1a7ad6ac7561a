//! Rate limit for progress reports.
//!
//! A summary waits for every agent or for its deadline, so one straggler delays it by more than a
//! second. Until then, cluster leads and coordinators send provisional counts, which let the
//! orchestrator decide the quorum early. Progress reports never replace the summary or its
//! corrections.
//!
//! A summary that is sent at its deadline has only a few milliseconds to spare. If it is late, the
//! parent uses the last progress report. So from halfway to the deadline, a subtree reports its
//! answers however few they are.

use mesh30k_types::time::MeshTimeUs;

use crate::quorum::{QuorumDecision, QuorumRates, TrinaryCounts, decide};

/// A cluster or sector reports progress once this percentage of its agents has answered. Lower
/// counts rarely decide a quorum.
const MIN_ANSWERED_PERCENT: u64 = 80;
/// Minimum time between two progress reports of one subtree.
const MIN_INTERVAL_US: i64 = 50_000;

/// Returns whether outstanding answers can no longer change the quorum decision.
pub fn is_decided(counts: &TrinaryCounts) -> bool {
    let decision = decide(counts, &QuorumRates::default(), 0);
    matches!(
        decision,
        Ok(QuorumDecision::Proceed { .. } | QuorumDecision::ResolveConflicts)
    )
}

/// Decides when one subtree sends its next progress report for one event.
#[derive(Debug)]
pub(super) struct ProgressLimiter {
    target: MeshTimeUs,
    /// The time from which [`MIN_ANSWERED_PERCENT`] does not apply.
    halfway: MeshTimeUs,
    next: MeshTimeUs,
    sent: TrinaryCounts,
}

impl ProgressLimiter {
    /// Creates a limiter that allows no report before `target`, because the event can be cancelled
    /// until then. `deadline` is that of the subtree's summary.
    pub(super) fn new(target: MeshTimeUs, deadline: MeshTimeUs) -> Self {
        let halfway = target.plus_us(deadline.since_us(target) / 2);
        Self {
            target,
            halfway,
            next: target,
            sent: TrinaryCounts::default(),
        }
    }

    /// Returns when to report `counts`, or `None` if no report is needed. A report bypasses the
    /// rate limit if it is the first to decide the subtree's quorum.
    pub(super) fn due(&self, counts: &TrinaryCounts) -> Option<MeshTimeUs> {
        if counts.answered() <= self.sent.answered() {
            return None;
        }
        let is_enough = counts.answered().saturating_mul(100)
            >= counts.enrolled().saturating_mul(MIN_ANSWERED_PERCENT);
        if !is_enough {
            return Some(self.next.max(self.halfway));
        }
        Some(if is_decided(counts) && !is_decided(&self.sent) {
            self.target
        } else {
            self.next
        })
    }

    /// Returns true if `counts` should be reported now, and records them as sent.
    pub(super) fn take_if_due(&mut self, now: MeshTimeUs, counts: TrinaryCounts) -> bool {
        let is_due = self.due(&counts).is_some_and(|due| due <= now);
        if is_due {
            self.next = now.plus_us(MIN_INTERVAL_US);
            self.sent = counts;
        }
        is_due
    }
}
