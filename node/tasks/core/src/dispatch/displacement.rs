//! Chooses the host on which a part displaces a less important job.
//!
//! A host preempts a job for every order that waits there. So the dispatcher sends such a host a
//! part only if no other host has a free slot, and never prefetches parts to it.

use mesh30k_ledger::types::TimeMs;

use super::{Action, Dispatcher, Slot, Withdrawal};
use crate::run::Phase;
use crate::schedule::{CandidateId, DISPLACE_AFTER_MS};

impl Dispatcher<'_> {
    /// Returns whether one more part on a candidate would displace a job.
    pub(super) fn would_displace(&self, on: CandidateId) -> bool {
        self.scheduler.displaceable(on) > 0
    }

    /// Returns whether a part waits for a preempted job to stop.
    pub(crate) fn awaits_displacement(&self, now: TimeMs) -> bool {
        self.attempts.values().any(|attempt| {
            attempt.slot == Slot::Displacing
                && matches!(attempt.phase, Phase::Sent | Phase::Queued)
                && now.since_ms(attempt.started) < attempt.slot.stay_ms()
        })
    }

    /// Returns the best host that `is_wanted` accepts and that would preempt a job for a part.
    /// Returns `None` if such a host has a free slot.
    pub(super) fn host_to_displace_on(
        &self,
        part: u32,
        is_wanted: impl Fn(CandidateId) -> bool,
        now: TimeMs,
    ) -> Option<CandidateId> {
        // A host that has not answered yet may be free.
        let is_early = self.is_survey_partial() && now.since_ms(self.started) < DISPLACE_AFTER_MS;
        if is_early || !self.can_displace() {
            return None;
        }

        let mut hosts = self.scheduler.ready(now);
        hosts.retain(|on| {
            is_wanted(*on)
                && self.retries.allows(part, *on)
                && self.avoidance.allows(part, *on, now)
        });
        if hosts.iter().any(|on| self.has_room_for(part, *on)) {
            return None;
        }

        hosts.retain(|on| {
            self.admits(part, *on) && self.scheduler.displaceable(*on) > self.arriving(*on)
        });
        hosts.into_iter().min_by_key(|on| {
            let finish_ms = self.placement_on(part, *on, now).map(|it| it.finish_ms());
            (!self.retries.is_untried(part, *on), finish_ms)
        })
    }

    /// Moves a part that waits on a full host to one that would make room for it.
    pub(super) fn move_to_displace(&mut self, now: TimeMs) -> Option<(u32, Action)> {
        if !self.can_displace() {
            return None;
        }

        let (part, from, to) = self.movable().find_map(|(part, from, attempt)| {
            let stay_ms = attempt.slot.stay_ms().max(DISPLACE_AFTER_MS);
            let is_stuck = attempt.phase == Phase::Queued
                && now.since_ms(attempt.started) >= stay_ms
                && self.scheduler.excess(from) > 0;
            if !is_stuck {
                return None;
            }

            let is_other = |on| !self.attempts.contains_key(&(part, on));
            Some((part, from, self.host_to_displace_on(part, is_other, now)?))
        })?;
        self.moving.insert(part, to);
        Some((part, Action::Withdraw(from, Withdrawal::Displacement)))
    }

    fn can_displace(&self) -> bool {
        let candidates = self.scheduler.candidates();
        candidates.iter().any(|it| it.displaceable > 0)
    }

    /// Returns whether a candidate has a free slot that a part can use, now or after a short
    /// probation.
    fn has_room_for(&self, part: u32, on: CandidateId) -> bool {
        let is_ruled_out = self.probation.is_broken(on)
            || self.doubted.contains_key(&part) && !self.admits(part, on);
        self.free_slots(on) > 0 && self.retries.is_untried(part, on) && !is_ruled_out
    }
}
