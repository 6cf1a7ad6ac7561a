//! Decides whether a task advances, waits or must give up, and when it surveys again.

use std::collections::BTreeSet;

use mesh30k_backoff::Backoff;
use mesh30k_ledger::types::{NodeId, TimeMs};
use mesh30k_membership_core::registry::{Breadth, Shortage};
use mesh30k_types::failure::{Failure, FailureCode};

use super::Dispatcher;
use crate::placement::sybil::CANDIDATES_MAX;
use crate::record::TaskRecord;
use crate::run::Phase;

/// A task fails if no candidate has been available for this long, unless it may wait for its hosts
/// or its agent.
const PATIENCE_MS: u64 = 30_000;
/// Clients are told why a task waits once it has waited for this long.
const QUIET_MS: u64 = 1_000;
/// Time between two surveys while there are candidates, or frozen hosts.
const SURVEY_EVERY_MS: u64 = 2_000;
/// Time between two surveys while there are no candidates. It doubles with every
/// [`SURVEY_DOUBLING_MS`] of waiting.
const SURVEY_AGAIN: Backoff = Backoff::from_millis(250, 8_000);
const SURVEY_DOUBLING_MS: u64 = 10_000;

/// How a task is doing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    Working,
    /// The first parts wait for a host that has not compiled the module yet.
    Compiling,
    /// No part runs, and these hosts have queued some.
    Queued(BTreeSet<NodeId>),
    /// No part runs, except perhaps on these hosts, which do not answer.
    Silent(BTreeSet<NodeId>),
    /// No part runs, and failures wait for a second opinion from these missing hosts.
    Unconfirmed(BTreeSet<NodeId>),
    /// The task has reached `max_fails`, and its last parts finish.
    Stopping,
    /// No host takes a part now, for this reason.
    Waiting(Failure),
    /// This freeze holds up all of the task's work.
    Frozen(Failure),
    /// The task fails.
    Stuck(Failure),
}

impl Dispatcher<'_> {
    /// Returns how the task is doing.
    pub fn progress(&mut self, record: &TaskRecord, now: TimeMs) -> Progress {
        if let Some(progress) = self.progress_if_frozen(record, now) {
            return progress;
        }
        let (Some(coverage), Some(part)) = (&self.coverage, record.waiting().first()) else {
            return Progress::Working;
        };

        // An attempt that has lasted longer than `QUIET_MS` counts as progress.
        if self
            .attempts
            .values()
            .any(|attempt| now.since_ms(attempt.started) > QUIET_MS)
        {
            self.progressed = now;
            self.busy_since = None;
            if self.is_stopping(record) {
                return Progress::Stopping;
            }
            return self.progress_of_attempts();
        }

        if self.submission.spec.options.is_group() {
            // A group's parts fail one by one, so the task as a whole is never stuck.
            let is_waiting = self.attempts.is_empty() && now.since_ms(self.progressed) > QUIET_MS;
            return match &coverage.obstacle {
                Some(obstacle) if is_waiting => Progress::Waiting(obstacle.clone()),
                _ => Progress::Working,
            };
        }

        // The task waits for the hosts of runs that it had placed earlier.
        let has_candidates = !self.scheduler.candidates().is_empty();
        if self.usable(*part).next().is_some()
            && !self.returning.is_empty()
            && self.attempts.is_empty()
        {
            self.progressed = now;
            return Progress::Silent(self.returning.iter().map(|(_, on)| on.host).collect());
        }

        if self.attempts.is_empty() {
            let doubted = self.doubted.keys();
            let reviewers = doubted.flat_map(|part| self.awaited_reviewers(*part));
            let hosts: BTreeSet<_> = reviewers.map(|on| on.host).collect();
            if !hosts.is_empty() {
                self.progressed = now;
                return Progress::Unconfirmed(hosts);
            }
        }

        // No attempt is making progress. Decide whether a host may still appear.
        let spec = &self.submission.spec;
        let awaits_update = spec.is_patient() && coverage.incompatible_hosts().next().is_some();
        let is_patient = spec.awaits_agent()
            || awaits_update
            || self.kind.is_membership_closed() && (spec.is_patient() || self.awaits_owner);
        let awaits_host = is_patient && coverage.has_absent_host;
        let is_hopeless = if has_candidates {
            self.is_exhausted(*part)
        } else {
            coverage.is_forbidden
        };

        let obstacle = coverage
            .obstacle
            .as_ref()
            .filter(|_| !has_candidates || awaits_host);
        let reason = || match (obstacle, self.retries.last()) {
            (Some(obstacle), Some(stop))
                if has_candidates && stop.code == FailureCode::Preempted =>
            {
                Failure::new(obstacle.code, format!("{stop}; {obstacle}"))
            }
            (Some(failure), _) | (None, Some(failure)) => failure.clone(),
            (None, None) => Failure::unavailable("no node that the task may use can run it"),
        };

        let waited_ms = now.since_ms(self.progressed);
        let gives_up = is_hopeless && !awaits_host || !is_patient && waited_ms > PATIENCE_MS;
        if gives_up && self.attempts.is_empty() {
            Progress::Stuck(reason())
        } else if now.since_ms(self.busy_since.unwrap_or(self.progressed)) > QUIET_MS {
            Progress::Waiting(reason())
        } else {
            Progress::Working
        }
    }

    /// Restarts the task's time limits after this node was suspended, or the task was deferred or
    /// frozen.
    pub const fn on_wake(&mut self, now: TimeMs) {
        self.started = now;
        self.progressed = now;
    }

    /// Returns the time until the next survey, in milliseconds.
    pub fn survey_delay_ms(&self, now: TimeMs) -> u64 {
        let is_frozen = self
            .coverage
            .as_ref()
            .is_some_and(|coverage| coverage.freeze.is_some());
        if self.is_first_survey
            || !is_frozen && self.scheduler.candidates().is_empty() && self.attempts.is_empty()
        {
            let doublings = now.since_ms(self.progressed) / SURVEY_DOUBLING_MS;
            return SURVEY_AGAIN.delay_ms(u32::try_from(doublings).unwrap_or(u32::MAX));
        }
        SURVEY_EVERY_MS
    }

    /// Returns the breadth of the next survey. It is wider if a part has no host and more
    /// candidates may help.
    pub fn next_breadth(&self, searched: Breadth, record: &TaskRecord, now: TimeMs) -> Breadth {
        let candidates = self.scheduler.candidates().len();
        let is_short = self.attempts.is_empty() || candidates < CANDIDATES_MAX;
        let is_late = now.since_ms(self.progressed) > PATIENCE_MS / 2;
        searched.after(match self.unplaced(record).next() {
            _ if candidates == 0 && !is_late => Shortage::Capacity,
            None => Shortage::None,
            Some(part) if self.usable(part).next().is_none() => Shortage::Hosts,
            Some(_) if is_short && !self.is_at_running_limit() => Shortage::Capacity,
            Some(_) => return searched,
        })
    }

    fn progress_of_attempts(&self) -> Progress {
        let candidates = self.scheduler.candidates();
        let is_compiling = candidates
            .iter()
            .any(|it| it.compile_bytes > 0 && self.scheduler.placed(it.id) > 0);
        if is_compiling
            && !candidates
                .iter()
                .any(|it| self.scheduler.has_delivered(it.id))
        {
            return Progress::Compiling;
        }

        let hosts = |is_selected: fn(Phase) -> bool| -> BTreeSet<_> {
            self.attempts
                .iter()
                .filter(|(_, attempt)| is_selected(attempt.phase))
                .map(|((_, on), _)| on.host)
                .collect()
        };
        let is_held_up = |phase| matches!(phase, Phase::Queued | Phase::Unanswered | Phase::Silent);
        if self.attempts.is_empty()
            || !self
                .attempts
                .values()
                .all(|attempt| is_held_up(attempt.phase))
        {
            return Progress::Working;
        }
        let silent = hosts(|phase| phase != Phase::Queued);
        if silent.is_empty() {
            Progress::Queued(hosts(is_held_up))
        } else {
            Progress::Silent(silent)
        }
    }
}
