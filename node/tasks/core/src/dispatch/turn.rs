//! Connects a running task to the backlog: how it uses its granted reservation, when the next task
//! of its class may start, and when it can skip surveys.

use mesh30k_ledger::types::TimeMs;

use super::{Action, Dispatcher};
use crate::record::TaskRecord;
use crate::run::Phase;
use crate::schedule::CandidateId;
use crate::schedule::probation::ProbationHandle;

/// A single task waits this long for a second opinion to start, unless its host keeps failing.
const REVIEW_WAIT_MS: u64 = 10_000;

impl Dispatcher<'_> {
    /// Makes a single task use the probation of its class. Call it before the first action.
    pub fn share_probation(&mut self, probation: ProbationHandle) {
        self.probation = probation;
    }

    /// Records that a host holds resources for the first part. Call it before the first action.
    pub const fn on_granted(&mut self, on: CandidateId) {
        self.grant = Some(on);
    }

    /// Records since when the task has had no host in the backlog. Call it before the first action.
    pub const fn on_hostless(&mut self, since: TimeMs) {
        self.progressed = since;
    }

    /// Returns whether hosts have accepted all parts, except those that wait for a particular host
    /// or another try. A task at `max_running` places no more, and leaves the hosts to others.
    pub fn is_placed(&self, record: &TaskRecord) -> bool {
        let is_set_aside = |part| {
            self.doubted.contains_key(&part)
                || self.retries.failure_of(part).is_some()
                || self.avoidance.was_stopped(part)
        };
        let is_accepted = self
            .attempts
            .values()
            .any(|attempt| attempt.phase.is_accepted());
        let was_tried = self.attempts.is_empty() && !record.waiting().is_empty();
        let is_limited = self.is_at_running_limit() || self.is_stopping(record);
        (is_accepted || was_tried) && (is_limited || self.unplaced(record).all(is_set_aside))
    }

    /// Returns whether the task can use none of the hosts that offer to run it. Other tasks of its
    /// class may.
    pub fn has_no_usable_host(&self, record: &TaskRecord) -> bool {
        self.attempts.is_empty()
            && record
                .waiting()
                .first()
                .is_some_and(|part| self.is_exhausted(*part))
    }

    /// Returns `true` if a survey that is due would change nothing, because every part runs. The
    /// last survey then counts as incomplete, so that no part fails for lack of hosts before the
    /// next one.
    pub fn skip_survey(&mut self, record: &TaskRecord, now: TimeMs) -> bool {
        let may_hedge = self.submission.spec.program.is_idempotent();
        let is_running = self.attempts.values().all(|attempt| {
            matches!(attempt.phase, Phase::Running | Phase::Ready)
                && !(may_hedge && self.scheduler.is_straggler(now.since_ms(attempt.started)))
        });

        // Quotes expire, so a task that may have to pay keeps them fresh.
        let is_free = self
            .scheduler
            .candidates()
            .iter()
            .all(|candidate| self.is_free(candidate));
        let awaits_thaw = self
            .coverage
            .as_ref()
            .is_some_and(|coverage| coverage.freeze.is_some());

        let is_skipped =
            is_running && is_free && !awaits_thaw && self.unplaced(record).next().is_none();
        if is_skipped && let Some(coverage) = &mut self.coverage {
            coverage.is_partial = true;
            coverage.is_forbidden = false;
        }
        is_skipped
    }

    /// Returns whether a lone task's failure is final without a second opinion. Usually it is,
    /// because the next task will prefer another host. It is not if this host has failed repeatedly
    /// and all others are full.
    pub(super) fn is_lone_failure(&self, part: u32, on: CandidateId) -> bool {
        let has_idle_host = self
            .reviewers(part)
            .any(|other| self.scheduler.free_slots(other) > 0);
        let is_pool_full = !has_idle_host && self.reviewers(part).next().is_some();
        self.probation.is_lone() && (self.probation.failures(on) <= 1 || !is_pool_full)
    }

    /// Ends a single task whose second opinion does not start, so that a busy pool does not hide a
    /// typo for hours.
    pub(super) fn give_up_review(&self, now: TimeMs) -> Option<(u32, Action)> {
        if !self.probation.is_shared() {
            return None;
        }

        let (&part, &(on, since)) = self.doubted.first_key_value()?;
        let is_waiting = self
            .attempts
            .values()
            .all(|attempt| matches!(attempt.phase, Phase::Sent | Phase::Queued));
        let is_late = is_waiting
            && now.since_ms(since) >= REVIEW_WAIT_MS
            && self.awaited_reviewers(part).next().is_none();
        (is_late && !self.probation.keeps_failing(on)).then_some((part, Action::Accept))
    }

    /// Places the first part on the host that holds resources for it.
    pub(super) fn use_grant(&self, record: &TaskRecord, now: TimeMs) -> Option<(u32, Action)> {
        let on = self.grant.filter(|_| !self.is_at_running_limit())?;
        let part = self.unplaced(record).next()?;
        let mut placement = self.placement_on(part, on, now)?;
        placement.compared = self.scheduler.ready(now).len();
        Some((part, Action::Start(placement)))
    }
}
