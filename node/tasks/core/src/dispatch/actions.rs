//! Chooses the next action: places waiting parts, moves queued ones, and hedges stragglers.

use mesh30k_ledger::types::TimeMs;

use super::{Action, Assignment, Dispatcher, Role, Slot, Withdrawal};
use crate::order::KEEP_MS;
use crate::record::TaskRecord;
use crate::run::Phase;
use crate::schedule::recent_failures::RecentFailures;
use crate::schedule::{Candidate, CandidateId, Placement};
use crate::spec::Program;

/// Maximum number of parts that are placed, on a public network and in a private mesh.
const ACTIVE_MAX: usize = 256;
const PRIVATE_ACTIVE_MAX: usize = 8_192;
/// Maximum number of waiting parts that are considered when the first ones cannot be placed.
pub(super) const LOOKAHEAD: usize = 16;
/// After a restart, a part waits this long for the host of its earlier run.
const RETURN_MS: u64 = 5_000;
/// Replaces [`RETURN_MS`] if the program is not idempotent, or the earlier run is already charged.
pub(super) const UNREPEATABLE_RETURN_MS: u64 = 60_000;
/// A part is not moved before it has waited for this long, because the move itself takes time.
const MOVE_AFTER_MS: u64 = 50;
/// A part that waits although its host seems to have a free slot is moved after this time.
const SETUP_WAIT_MS: u64 = 5_000;
/// The longest time that a preempted job takes to stop: its grace period plus a margin.
const GIVING_WAY_MS: u64 = 70_000;

impl Slot {
    /// Returns for how long a part is not moved, however busy its host looked in the last survey.
    pub(super) const fn stay_ms(self) -> u64 {
        match self {
            Self::Unreserved => MOVE_AFTER_MS,
            Self::Granted => SETUP_WAIT_MS,
            // The preempted job is already stopping, and a move could preempt a second one.
            Self::Displacing => GIVING_WAY_MS,
        }
    }
}

impl Dispatcher<'_> {
    /// Returns a part and what to do for it now. The caller must do that before it calls this
    /// function again.
    pub fn next_action(
        &mut self,
        record: &TaskRecord,
        recent: &RecentFailures,
        now: TimeMs,
    ) -> Option<(u32, Action)> {
        // The rules are in order of priority, and the first one that has an action wins.
        let resumed = self.resume_free_run(record);
        let (part, action) = if self.submission.spec.options.is_group() {
            resumed.or_else(|| self.next_group_action(record, recent, now))?
        } else if self.is_stopping(record) {
            resumed
                .or_else(|| self.withdraw_unstarted())
                .or_else(|| self.stop_younger_run())?
        } else {
            resumed
                .or_else(|| self.return_to_host(record, recent, now))
                .or_else(|| self.leave_choice_to_user(record))
                .or_else(|| self.use_probe(now))
                .or_else(|| self.use_grant(record, now))
                .or_else(|| self.give_up_review(now))
                .or_else(|| self.finish_move(record, now))
                .or_else(|| self.place(record, recent, now))
                .or_else(|| self.stop_younger_run())
                .or_else(|| self.replace_silent_run(recent, now))
                .or_else(|| self.withdraw(now))
                .or_else(|| self.move_to_displace(now))
                .or_else(|| self.hedge(record, recent, now))?
        };

        // Assume that the caller acts, so that the next call does not return the same action.
        match &action {
            Action::Start(placement) | Action::Replace(placement) => {
                self.on_started(part, &placement.candidate, Role::Sole, now);
            }
            Action::Hedge(placement) => {
                self.on_started(part, &placement.candidate, Role::Hedge, now)
            }
            Action::Resume(on, _) => {
                self.on_started(part, &Candidate::without_offer(*on), Role::Sole, now)
            }
            Action::Stop(on) => {
                if let Some(attempt) = self.attempts.get_mut(&(part, *on)) {
                    attempt.role = Role::Stopped;
                }
            }
            Action::Abandon(on) => _ = self.returning.remove(&(part, *on)),
            Action::Accept | Action::Fail(_) => self.on_part_ended(part),
            Action::Withdraw(..) => {}
        }
        Some((part, action))
    }

    fn on_started(&mut self, part: u32, candidate: &Candidate, role: Role, now: TimeMs) {
        let on = candidate.id;
        self.returning.remove(&(part, on));
        self.probe = None;

        let is_call = matches!(self.submission.spec.program, Program::Agent(_));
        let can_move = !is_call || self.is_free(candidate);
        let was_granted = self.grant.take() == Some(on);
        let slot = if self.would_displace(on) {
            self.scheduler.on_displacing(on);
            Slot::Displacing
        } else if was_granted {
            Slot::Granted
        } else {
            Slot::Unreserved
        };

        let was_moved = self.moving.remove(&part).is_some();
        let attempt = Assignment {
            started: now,
            phase: Phase::Sent,
            phase_since: now,
            frozen_since: None,
            running_ms: 0,
            role,
            can_move,
            was_moved,
            slot,
        };
        self.attempts.insert((part, on), attempt);

        self.scheduler.on_started(on);
        let peak = self.peaks.entry(on).or_default();
        *peak = self.scheduler.placed(on).max(*peak);
    }

    /// Resumes a free run from before a restart. It needs no offer, because even a host that takes
    /// no new work reports its runs. It waits for the first survey only to learn whether there are
    /// other hosts.
    fn resume_free_run(&self, record: &TaskRecord) -> Option<(u32, Action)> {
        self.coverage.as_ref()?;
        self.returning.iter().find_map(|&(part, on)| {
            Some((part, Action::Resume(on, record.run_on(part, on)?.free?)))
        })
    }

    /// Sends a paid part from before a restart back to its host, once that host makes an offer. The
    /// host may have finished it in the meantime. If the host stays away, the run is abandoned.
    fn return_to_host(
        &self,
        record: &TaskRecord,
        recent: &RecentFailures,
        now: TimeMs,
    ) -> Option<(u32, Action)> {
        self.returning
            .iter()
            .find_map(|(part, on)| match self.placement_on(*part, *on, now) {
                // A paid part has two runs only if it was hedged, so resume this one as the hedge.
                Some(placement) if self.attempt_count(*part) > 0 => {
                    Some((*part, Action::Hedge(placement)))
                }
                Some(placement) => Some((*part, Action::Start(placement))),
                None if self.is_late(record, *part, *on, now) => self
                    .choose(*part, 0, |_| true, recent, now)
                    .map(|_| (*part, Action::Abandon(*on))),
                None => None,
            })
    }

    /// Returns whether a part has waited long enough for the host of its run from before a restart.
    fn is_late(&self, record: &TaskRecord, part: u32, on: CandidateId, now: TimeMs) -> bool {
        let run = record.run_on(part, on);
        let is_charged = run.is_some_and(|run| record.charged_price(on.host, run.id).is_some());
        let is_incompatible = self
            .coverage
            .as_ref()
            .is_some_and(|coverage| coverage.incompatible_hosts().any(|host| host == on.host));

        let wait_ms = if is_charged && is_incompatible {
            // The host delivers after the update. Another host would have to be paid as well.
            KEEP_MS
        } else if self.submission.spec.program.is_idempotent() && !is_charged {
            RETURN_MS
        } else {
            UNREPEATABLE_RETURN_MS
        };
        !self.is_survey_partial() && now.since_ms(self.started) > wait_ms
    }

    /// Fails a part whose runs have ended with an unconfirmed checkpoint.
    fn leave_choice_to_user(&self, record: &TaskRecord) -> Option<(u32, Action)> {
        let part = record
            .unconfirmed_parts()
            .find(|part| self.attempt_count(*part) == 0 && self.returning_to(*part).is_none())?;
        Some((part, Action::Fail(record.unconfirmed_failure(part))))
    }

    /// Starts a withdrawn part on the host that was chosen for it.
    fn finish_move(&self, record: &TaskRecord, now: TimeMs) -> Option<(u32, Action)> {
        let mut ready = self.moving.iter().filter(|(part, _)| {
            // A part with a silent run keeps its place within the limit.
            let has_place = !self.is_at_running_limit() || self.attempt_count(**part) > 0;
            has_place && self.heard_count(**part) == 0 && record.waiting().contains(part)
        });
        ready.find_map(|(part, to)| {
            Some((*part, Action::Start(self.placement_on(*part, *to, now)?)))
        })
    }

    fn place(
        &self,
        record: &TaskRecord,
        recent: &RecentFailures,
        now: TimeMs,
    ) -> Option<(u32, Action)> {
        let active_max = if self.kind.is_membership_closed() {
            PRIVATE_ACTIVE_MAX
        } else {
            ACTIVE_MAX
        };
        if self.attempts.len() >= active_max {
            return None;
        }

        let backlog = record
            .waiting()
            .len()
            .saturating_sub(self.attempts.len())
            .saturating_sub(1);
        let parts = self
            .unplaced(record)
            .filter(|part| self.returning_to(*part).is_none());
        parts.take(LOOKAHEAD).find_map(|part| {
            let action = match self.retries.failure_of(part) {
                _ if self.doubted.contains_key(&part) && !self.may_get_review(part) => {
                    Action::Accept
                }
                Some(failure) if self.is_exhausted(part) && self.awaited(part).next().is_none() => {
                    Action::Fail(failure.clone())
                }
                _ if self.is_at_running_limit() => return None,
                _ => Action::Start(self.choose(part, backlog, |_| true, recent, now)?),
            };
            Some((part, action))
        })
    }

    /// Withdraws a queued part from its host, so that it can move to a host with a free slot.
    fn withdraw(&mut self, now: TimeMs) -> Option<(u32, Action)> {
        let ready = self.scheduler.ready(now);
        let mut idle = ready.into_iter().filter(|on| self.free_slots(*on) > 0);
        let (part, from, to, reason) = idle.find_map(|to| {
            let queued = self.movable().filter_map(|(part, from, attempt)| {
                let reason = self.reason_to_move(part, attempt, (from, to), now)?;
                Some((attempt.started, part, from, reason))
            });
            // The part that was sent last is the least likely to have started.
            let (_, part, from, reason) = queued.max_by_key(|(started, ..)| *started)?;
            Some((part, from, to, reason))
        })?;
        self.moving.insert(part, to);
        Some((part, Action::Withdraw(from, reason)))
    }

    fn reason_to_move(
        &self,
        part: u32,
        attempt: &Assignment,
        (from, to): (CandidateId, CandidateId),
        now: TimeMs,
    ) -> Option<Withdrawal> {
        let waited_ms = now.since_ms(attempt.started);
        if from == to
            || waited_ms < attempt.slot.stay_ms()
            || !matches!(attempt.phase, Phase::Sent | Phase::Queued)
        {
            return None;
        }

        // Parts that are already leaving the host shorten its queue.
        let leaving = self
            .moving
            .keys()
            .filter(|part| self.attempts.contains_key(&(**part, from)))
            .count();
        let is_behind_others = self.scheduler.excess(from) as usize > leaving;

        // A host that is still building the environment looks idle. So a part may move again if its
        // current host has never delivered a result. That host finishes its build anyway.
        let may_move = !attempt.was_moved || !self.scheduler.has_delivered(from);
        let is_held_up = may_move && waited_ms >= SETUP_WAIT_MS && self.scheduler.has_delivered(to);

        let is_faster = (is_behind_others || is_held_up)
            && self
                .scheduler
                .is_worth_moving(from, to, self.input_bytes(part), waited_ms);
        let reason = if attempt.is_frozen() && (is_faster || !attempt.was_moved) {
            Withdrawal::Frozen
        } else if !is_faster || self.would_repeat_build(part, from, to) {
            return None;
        } else if !self.scheduler.has_offer(from) {
            Withdrawal::NoOffer
        } else if is_behind_others {
            Withdrawal::Full
        } else {
            Withdrawal::SlowStart
        };

        let may_go = self.retries.is_untried(part, to)
            && !self.attempts.contains_key(&(part, to))
            && !self.avoidance.has_refused(part, to)
            && self.admits(part, to);
        may_go.then_some(reason)
    }

    /// Returns whether `from` has only missed a survey, and `to` would have to build the task's
    /// environment first. A host that builds one is busy, and so often answers late.
    fn would_repeat_build(&self, part: u32, from: CandidateId, to: CandidateId) -> bool {
        let program = &self.submission.spec.program;
        matches!(program, Program::Native(native) if native.environment.is_some())
            && !self.scheduler.has_delivered(to)
            && self.awaited(part).any(|on| on == from)
    }

    /// Starts a second attempt for a straggler once every part has been placed.
    fn hedge(
        &self,
        record: &TaskRecord,
        recent: &RecentFailures,
        now: TimeMs,
    ) -> Option<(u32, Action)> {
        let spec = &self.submission.spec;
        if !spec.program.is_idempotent()
            || spec.options.at_most_once
            || self.is_at_running_limit()
            || self.unplaced(record).next().is_some()
        {
            return None;
        }

        let mut stragglers = self.attempts.iter().filter(|((part, _), attempt)| {
            self.scheduler.is_straggler(now.since_ms(attempt.started))
                && !attempt.is_frozen()
                && !matches!(
                    attempt.phase,
                    Phase::Silent | Phase::Collecting | Phase::Verifying
                )
                && self.has_single_attempt(*part)
                && record.waiting().contains(part)
        });

        let is_idle = |on| self.scheduler.placed(on) == 0 && !self.would_displace(on);
        stragglers.find_map(|((part, _), _)| {
            Some((
                *part,
                Action::Hedge(self.choose(*part, 0, is_idle, recent, now)?),
            ))
        })
    }

    pub(super) fn movable(&self) -> impl Iterator<Item = (u32, CandidateId, &Assignment)> {
        let may_repeat = !self.submission.spec.options.at_most_once;
        let attempts = self
            .attempts
            .iter()
            .map(|((part, on), attempt)| (*part, *on, attempt));
        attempts.filter(move |(part, _, attempt)| {
            may_repeat
                && attempt.can_move
                && attempt.role != Role::Stopped
                && self.has_single_attempt(*part)
        })
    }

    /// Returns whether a part has exactly one attempt and is not being moved. Attempts on silent
    /// hosts do not count.
    fn has_single_attempt(&self, part: u32) -> bool {
        self.heard_count(part) == 1 && !self.moving.contains_key(&part)
    }

    pub(super) fn choose(
        &self,
        part: u32,
        backlog: usize,
        is_wanted: impl Fn(CandidateId) -> bool,
        recent: &RecentFailures,
        now: TimeMs,
    ) -> Option<Placement> {
        if let Some(on) = self.host_to_displace_on(part, &is_wanted, now) {
            return self.placement_on(part, on, now);
        }

        let is_allowed = |on| {
            is_wanted(on)
                && self.admits(part, on)
                && self.avoidance.allows(part, on, now)
                && !self.would_displace(on)
        };
        self.retries.choose(
            &self.scheduler,
            recent,
            part,
            (self.input_bytes(part), backlog),
            is_allowed,
            now,
        )
    }

    /// Returns whether probation lets a candidate take a part.
    pub(super) fn admits(&self, part: u32, on: CandidateId) -> bool {
        if self.probation.is_broken(on) {
            return false;
        }

        // Only the most credible reviewers may rerun a part whose result is in doubt.
        if self.doubted.contains_key(&part) {
            let best = self
                .reviewers(part)
                .map(|reviewer| self.probation.credibility(reviewer))
                .max();
            return self.probation.can_review(part, on)
                && best == Some(self.probation.credibility(on));
        }

        let placed = self.scheduler.placed(on).saturating_add(self.arriving(on));
        !self.has_probation() || self.probation.admits(part, on, placed) || self.is_alone(part, on)
    }

    /// Returns whether probation is pointless, because no other host can run a part. While failures
    /// wait for a missing host, the host that may be broken must not run all other parts.
    fn is_alone(&self, part: u32, on: CandidateId) -> bool {
        let mut doubted = self.doubted.keys();
        !self.is_survey_partial()
            && self.is_last_host(part, on)
            && doubted.all(|part| self.awaited_reviewers(*part).next().is_none())
    }

    pub(super) fn reviewers(&self, part: u32) -> impl Iterator<Item = CandidateId> {
        self.usable(part)
            .filter(move |on| self.probation.can_review(part, *on))
    }

    pub(super) fn awaited_reviewers(&self, part: u32) -> impl Iterator<Item = CandidateId> {
        self.awaited(part)
            .filter(move |on| self.probation.can_review(part, *on))
    }

    pub(super) fn may_get_review(&self, part: u32) -> bool {
        self.is_survey_partial() && !self.absences.has_given_up_on_survey()
            || self.reviewers(part).next().is_some()
            || self.awaited_reviewers(part).next().is_some()
    }

    pub(super) fn free_slots(&self, on: CandidateId) -> u32 {
        self.scheduler
            .free_slots(on)
            .saturating_sub(self.arriving(on))
    }

    pub(super) fn arriving(&self, on: CandidateId) -> u32 {
        self.moving.values().map(|to| u32::from(*to == on)).sum()
    }

    pub(super) fn placement_on(
        &self,
        part: u32,
        on: CandidateId,
        now: TimeMs,
    ) -> Option<Placement> {
        self.scheduler.placement_on(on, self.input_bytes(part), now)
    }

    pub(super) fn input_bytes(&self, part: u32) -> u64 {
        self.submission
            .spec
            .parts
            .get(part as usize)
            .map_or(0, |part| part.stdin.size)
    }
}
