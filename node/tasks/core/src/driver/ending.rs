//! How a task ends, and what a restart of its node does to it.

use mesh30k_types::failure::Failure;

use super::attempt::RunIntent;
use super::{AttemptError, Cause, Driver, Effects, State, Target};
use crate::record::{Event, PlacedRun, Submission, TaskRecord};
use crate::run::RunCommand;
use crate::status::{Stage, TaskState};

/// What a task has lost in a restart of its node.
#[derive(Debug, Default)]
pub struct Losses {
    /// To be logged before the task continues.
    pub events: Vec<Event>,
    /// To be released on their hosts.
    pub runs: Vec<PlacedRun>,
}

impl<E: Effects> Driver<'_, E> {
    /// Begins to end a task that is complete, cancelled or out of time.
    pub(super) fn check_end(&mut self) {
        if self.is_working() {
            if let Some(cause) = self.cause_to_end() {
                self.end(cause);
            }
        } else if self.effects.record().revocation().is_some() {
            // A revocation also cuts short a grace period that has already begun.
            self.abort_attempts();
        }
    }

    /// Stops all runs, unless the task is ending already. A native program delivers its result, or
    /// its files so far. A prepaid result stays on its host, for a retry.
    pub(super) fn end(&mut self, cause: Cause) {
        if !self.is_working() {
            return;
        }
        self.state = State::Ending(cause);

        // In a grace period, a job could still use the right that was withdrawn.
        let has_grace = self.submission.is_native() && self.effects.record().revocation().is_none();

        // Release the runs that are on record but have no attempt, unless they get a grace period.
        let waiting = self.effects.record().waiting().clone();
        for part in waiting {
            for run in self.unfollowed_runs(part) {
                if !(has_grace && self.resume_to_stop(&run)) {
                    self.effects
                        .command(run.on.host, run.id, RunCommand::Release);
                }
            }
        }

        if has_grace {
            for id in self.attempts_in(|_| true) {
                self.set_intent(id, RunIntent::Stop);
            }
        } else {
            self.abort_attempts();
        }
    }

    /// Logs the task's end, once its attempts have ended and its results are on disk.
    pub(super) fn finish_ending(&mut self) {
        self.handle_outcomes();
        let State::Ending(cause) = &self.state else {
            return;
        };
        let cause = cause.clone();
        if !self.attempts.is_empty() {
            return;
        }

        // No other run will replace these failures now, and their output tells the user what went
        // wrong.
        for (part, doubted) in std::mem::take(&mut self.doubted) {
            self.finish(part, doubted);
        }
        self.request_sync_of_results();
        if !self.unsynced.is_empty() {
            return;
        }

        let (state, failure) = self.ending(cause);
        self.state = State::Ended;
        self.effects.log(Event::Ended { state, failure });
        self.pay_tabs();
    }

    fn abort_attempts(&mut self) {
        for id in self.attempts_in(|_| true) {
            if self.is_charged(id) {
                self.end_attempt(id, Err(AttemptError::Detached));
            } else {
                self.abort(id);
            }
        }
    }

    fn ending(&mut self, cause: Cause) -> (TaskState, Option<Failure>) {
        let failure = match cause {
            Cause::Cancelled => {
                return (
                    TaskState::Cancelled,
                    self.effects.record().revocation().cloned(),
                );
            }
            Cause::Complete => self.effects.record().failure_of_parts(),
            Cause::TimedOut(timeout) if self.is_group() => self.time_out_group(&timeout),
            // Every part has its result, so the timeout stopped nothing. For example, the results
            // waited on their hosts while this node was offline.
            Cause::TimedOut(_) if self.effects.record().parts_left() == 0 => None,
            // The program never saw the end of its stdin, so its result does not depend on the rest.
            Cause::StdinCut(_) if self.effects.record().parts_left() == 0 => None,
            Cause::TimedOut(failure) | Cause::StdinCut(failure) | Cause::Failed(failure) => {
                Some(failure)
            }
        };

        match failure {
            Some(_) => (TaskState::Failed, failure),
            None => (TaskState::Done, None),
        }
    }

    /// Returns the runs of a part that have no attempt: those from before a restart, and paid ones
    /// that were interrupted.
    pub(super) fn unfollowed_runs(&self, part: u32) -> Vec<PlacedRun> {
        let record = self.effects.record();
        record
            .runs_of(part)
            .iter()
            .filter(|run| !self.attempts.contains_key(&(part, run.on)))
            .copied()
            .collect()
    }

    fn cause_to_end(&self) -> Option<Cause> {
        let record = self.effects.record();
        if record.is_cancelling() {
            return Some(match record.stdin_failure() {
                Some(failure) => Cause::StdinCut(failure.clone()),
                None => Cause::Cancelled,
            });
        }

        // The other ranks would wait for the failed one for ever.
        if self.submission.spec.program.connectivity().ranks.is_some()
            && !record.is_gathering()
            && let Some(failure) = record.failure_of_rank()
        {
            return Some(Cause::Failed(failure));
        }

        if record.waiting().is_empty() && !self.attempts.keys().any(|id| self.is_verifying(*id)) {
            return Some(Cause::Complete);
        }
        if let Some(failure) = self.dispatcher.failure_after_stop(&record) {
            return Some(Cause::Failed(failure));
        }

        record
            .check_timeout(self.submission, self.effects.system_time())
            .err()
            .map(Cause::TimedOut)
    }

    /// Follows a native run again, because its host may have its result. Returns `false` if that is
    /// not possible.
    fn resume_to_stop(&mut self, run: &PlacedRun) -> bool {
        let Some(order) = run.free else {
            return false;
        };
        let target = Target::resumed(run.on, order);
        // Without its secrets, the work is different, and would be ordered as a new run.
        let is_same_work = self
            .work(run.id.part, &target)
            .is_some_and(|work| work.hash() == run.id.work);
        is_same_work && self.resume(run.id.part, &target).is_ok()
    }
}

/// Returns what a stored task cannot continue after a restart of its node.
pub fn losses_in_restart(submission: &Submission, record: &TaskRecord) -> Losses {
    let mut losses = Losses::default();
    if record.ended().is_some() {
        return losses;
    }

    // Cancel a nested call, because the job that made it did not survive. Cancel an at-most-once
    // task, because this node no longer knows which parts have started.
    let options = &submission.spec.options;
    if !options.callers.is_empty() || options.at_most_once {
        losses.events.push(Event::Cancelling);
    }
    if record.lacks_stdin() {
        losses.events.push(Event::StdinCut(Failure::incomplete(
            "its stdin was cut off, because this node restarted; run the command again",
        )));
    }

    // The node's own runs ended with its process. A gang without a start time gives up all runs,
    // and gathers again.
    let is_gathering = record.is_gathering();
    for run in record
        .placed_runs()
        .filter(|run| is_gathering || run.on.host == submission.requester)
    {
        let part = run.id.part;
        if options.is_group() && !is_gathering {
            let failure = Failure::incomplete(
                "this node restarted; the part may have run, so it is not repeated",
            );
            losses.events.push(Event::PartFailed { part, failure });
            continue;
        }

        if record.has_room_for(Stage::Retried) {
            let detail = "the attempt was lost, because this node restarted".to_owned();
            losses.events.push(Event::Note {
                part: Some(part),
                stage: Stage::Retried,
                detail,
            });
        }
        losses.events.push(Event::Abandoned { part, on: run.on });
        losses.runs.push(*run);
    }
    losses
}
