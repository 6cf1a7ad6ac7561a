//! The driver's side of a group: it carries out the barrier's decisions, and ends parts instead of
//! repeating them.

use std::collections::BTreeSet;

use mesh30k_types::failure::Failure;

use super::attempt::State;
use super::{AttemptError, AttemptId, Cause, Driver, Effects};
use crate::record::Event;
use crate::run::{CallError, Phase, RunCommand};
use crate::schedule::retries::Penalty;
use crate::spec::group::{Decision, start_time};
use crate::status::Stage;

/// Whether a gang's start time is on disk. It is sent to the hosts only then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StartTime {
    Unsynced,
    /// It waits for the journal's sync with this number.
    Syncing(u64),
    Synced,
}

impl<E: Effects> Driver<'_, E> {
    /// Returns the parts of a gang that need only their start time.
    pub fn ready_parts(&self) -> BTreeSet<u32> {
        self.ready_attempts()
            .into_iter()
            .map(|(part, _)| part)
            .collect()
    }

    /// Requests a sync if the record has a start time that the attempts wait for.
    pub(super) fn sync_start_time(&mut self) {
        let is_awaited = self.start_time == StartTime::Unsynced && !self.attempts.is_empty();
        if is_awaited && self.effects.record().start_at().is_some() {
            self.start_time = StartTime::Syncing(self.journal_syncs.request());
        }
    }

    pub(super) fn on_start_time_synced(&mut self, sync: u64, synced: &Result<(), Failure>) {
        if !matches!(self.start_time, StartTime::Syncing(needed) if needed <= sync) {
            return;
        }
        self.start_time = match synced {
            Ok(()) => StartTime::Synced,
            Err(_) => StartTime::Unsynced,
        };

        for id in self.attempts_in(|_| true) {
            match synced {
                Ok(()) => self.send_start_time(id),
                Err(cause) => {
                    let unstored =
                        Failure::internal(format!("cannot store the start time: {cause}"));
                    self.end_attempt(id, Err(unstored.into()));
                }
            }
        }
    }

    pub(super) fn send_start_time(&mut self, id: AttemptId) {
        if self.start_time != StartTime::Synced {
            return;
        }
        let start_at = self.effects.record().start_at();
        if let Some(at) = start_at {
            self.command(id, RunCommand::StartAt(at));
        }
    }

    /// Decides whether a gang that has no start time gets one.
    pub(super) fn poll_barrier(&mut self) {
        let ready = self.ready_parts();
        let open = self.effects.record().waiting().len();

        // Do not yield while a job is being preempted for the gang. Otherwise a second job would be
        // preempted when the gang tries again.
        let can_start = open >= self.submission.spec.minimum() as usize;
        if can_start && self.dispatcher.awaits_displacement(self.effects.now()) {
            return;
        }

        let ordered = self.attempts_in(|state| state != State::Ended).len();
        let queued = ordered.saturating_sub(ready.len());
        let decision = self.barrier.poll(
            ready.len(),
            queued,
            open,
            self.effects.random(),
            self.effects.now(),
        );
        self.dispatcher.set_yielding(decision == Decision::Yield);
        match decision {
            Decision::Wait => {}
            Decision::Start => self.schedule(&ready),
            Decision::Yield => self.yield_resources(),
            Decision::Abort => {
                self.fail_parts_except(
                    &BTreeSet::new(),
                    &Failure::unavailable("not started: too few parts are left"),
                );
                let parts = self.submission.spec.parts.len();
                let minimum = self.submission.spec.minimum();
                self.end(Cause::Failed(Failure::unavailable(format!(
                    "nothing was started: at most {open} of {parts} parts can start, but the \
                     minimum is {minimum}"
                ))));
            }
        }
    }

    /// Ends a part whose attempt has no result, unless it has certainly not started and its host
    /// may yet take it.
    pub(super) fn on_group_failure(
        &mut self,
        (part, on): AttemptId,
        error: AttemptError,
        has_run: bool,
    ) {
        let failure = match error {
            AttemptError::Withdrawn | AttemptError::Aborted | AttemptError::Detached => return,
            AttemptError::Lie => Failure::failed("the host signed a false receipt"),
            AttemptError::Fatal(failure) | AttemptError::Funding(failure) => failure,
            AttemptError::Call(error @ CallError::Unreachable(_)) if !self.is_gathering() => {
                Failure::incomplete(format!("{error}; the part may have run"))
            }
            AttemptError::Call(error) => error.into(),
        };

        let may_repeat =
            self.dispatcher
                .may_order_again(&self.effects.record(), failure.code, has_run);
        let outcome = if may_repeat {
            self.dispatcher.on_failure(
                (part, on),
                (Penalty::Transient, failure),
                0,
                self.effects.now(),
            )
        } else {
            Err(failure)
        };

        if let Err(failure) = outcome {
            self.fail(part, failure);
        }
    }

    /// Fails the parts that a group's timeout has left without a result. Returns why the group
    /// fails, if it does.
    pub(super) fn time_out_group(&mut self, timeout: &Failure) -> Option<Failure> {
        let failure = if self.is_gathering() {
            timeout.clone().context("not started")
        } else {
            timeout.clone()
        };
        self.fail_parts_except(&BTreeSet::new(), &failure);
        let shortfall = self.effects.record().failure_of_parts()?;
        Some(
            timeout
                .clone()
                .reworded(|timeout| format!("{timeout}; {shortfall}")),
        )
    }

    pub(super) const fn is_group(&self) -> bool {
        self.submission.spec.options.is_group()
    }

    pub(super) fn is_gathering(&self) -> bool {
        self.effects.record().is_gathering()
    }

    fn ready_attempts(&self) -> Vec<AttemptId> {
        let ready = self.attempts.iter().filter(|(_, attempt)| {
            attempt.state != State::Ended && attempt.phase() == Phase::Ready
        });
        ready.map(|(id, _)| *id).collect()
    }

    /// Fails the parts that are not ready, and then logs the start time. In this order, the start
    /// time in the journal applies to every part that is left.
    fn schedule(&mut self, ready: &BTreeSet<u32>) {
        self.fail_parts_except(
            ready,
            &Failure::timed_out("not started: it was not ready in time"),
        );
        let round_trip_ms = self
            .targets
            .iter()
            .map(|target| target.candidate.latency_ms)
            .max()
            .unwrap_or(0);
        let start_at = start_time(
            round_trip_ms,
            self.effects.last_sync_ms(),
            self.effects.mesh_time(),
        );
        self.effects.log(Event::Scheduled { start_at });
    }

    /// Aborts the ready runs, so that other tasks can use their resources. The runs that are still
    /// queued keep their places.
    fn yield_resources(&mut self) {
        for (part, on) in self.ready_attempts() {
            self.abort((part, on));
            self.effects.note(
                part,
                Stage::Queued,
                "freed its resources, because too few parts are ready".to_owned(),
            );
        }
    }

    fn fail_parts_except(&mut self, spared: &BTreeSet<u32>, failure: &Failure) {
        let waiting = self.effects.record().waiting().clone();
        for &part in waiting.difference(spared) {
            if !self.is_open(part) {
                continue;
            }
            for run in self.unfollowed_runs(part) {
                self.effects
                    .command(run.on.host, run.id, RunCommand::Release);
            }
            let absence = self
                .dispatcher
                .absence_of(part)
                .filter(|_| self.effects.record().runs_of(part).is_empty());
            self.fail(part, absence.unwrap_or_else(|| failure.clone()));
        }
    }
}
