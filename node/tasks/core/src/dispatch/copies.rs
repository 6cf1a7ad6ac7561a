//! The choice between the copies of an agent: which may get a probe, and why one got a call.

use mesh30k_ledger::types::TimeMs;

use super::{Action, Dispatcher};
use crate::record::TaskRecord;
use crate::schedule::choice::{Choice, LeftReason};
use crate::schedule::recent_failures::RecentFailures;
use crate::schedule::{CandidateId, Placement};

impl Dispatcher<'_> {
    /// Returns the copies that may be faster than they seem, and could start the first part now.
    /// There are none once a part was placed.
    pub fn probe_candidates(&self, record: &TaskRecord, now: TimeMs) -> Vec<CandidateId> {
        let is_untouched = self.is_first_survey
            && self.attempts.is_empty()
            && self.returning.is_empty()
            && record.waiting().contains(&0);
        if !is_untouched {
            return Vec::new();
        }

        let mut idle = self.scheduler.ready(now);
        idle.retain(|on| self.free_slots(*on) > 0 && self.admits(0, *on));
        let (uncertain, settled): (Vec<_>, Vec<_>) = idle
            .into_iter()
            .partition(|on| self.scheduler.is_uncertain(*on));

        // The input stays on this node while its own copy is as fast as ever.
        let requester = self.submission.requester;
        if settled.iter().any(|on| on.host == requester) {
            return Vec::new();
        }
        uncertain
    }

    /// Sends the first part to one of the [`Self::probe_candidates`], instead of using the grant.
    pub const fn on_probe(&mut self, on: CandidateId) {
        self.probe = Some(on);
    }

    pub(super) fn use_probe(&self, now: TimeMs) -> Option<(u32, Action)> {
        let mut placement = self.placement_on(0, self.probe?, now)?;
        placement.compared = self.scheduler.ready(now).len();
        placement.is_probe = true;
        Some((0, Action::Start(placement)))
    }

    /// Returns why a part got this placement, if it is a call that had a choice of copies.
    pub fn explain(
        &self,
        part: u32,
        placement: &Placement,
        recent: &RecentFailures,
        now: TimeMs,
    ) -> Option<Choice> {
        if self.submission.agents.is_none() || self.submission.spec.options.is_group() {
            return None;
        }

        let known_reason = |other| {
            if placement.is_probe {
                Some(LeftReason::Probe)
            } else if self.has_failed(part, other, recent, now) {
                Some(LeftReason::Failures)
            } else if self.attempts.contains_key(&(part, other)) {
                Some(LeftReason::Busy)
            } else {
                None
            }
        };
        self.scheduler
            .explain(placement, self.input_bytes(part), known_reason, now)
    }

    fn has_failed(&self, part: u32, on: CandidateId, recent: &RecentFailures, now: TimeMs) -> bool {
        !self.retries.is_untried(part, on)
            || self.probation.failures(on) > 0
            || on
                .agent
                .is_some_and(|agent| recent.is_last_resort(agent, now))
    }
}
