//! How a task ends, and what a restart of its node does to it.

use mesh30k_types::failure::Failure;

use super::{Cause, Driver, Effects, Interruption, State, Target};
use crate::record::{Event, PlacedRun, Submission, TaskRecord};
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
    pub fn check_end(&mut self) {
        if self.is_working() {
            if let Some(cause) = self.cause_to_end() {
                self.end(cause);
            }
        } else if self.effects.record().revocation().is_some() {
            // A revocation also cuts short a grace period that has already begun.
            self.interrupt_all(Interruption::Abort);
        }
    }

    /// Stops all runs, unless the task is ending already. A native program delivers its result, or
    /// its files so far. An accepted execution is still paid, because its host has delivered.
    pub(super) fn end(&mut self, cause: Cause) {
        if !self.is_working() {
            return;
        }
        self.state = State::Ending(cause);
        // In a grace period, a job could still use the right that was withdrawn.
        let has_grace = self.submission.is_native() && self.effects.record().revocation().is_none();
        let waiting = self.effects.record().waiting().clone();
        for part in waiting {
            for run in self.unfollowed_runs(part) {
                if !(has_grace && self.resume_to_stop(&run)) {
                    self.effects.release(run.on.host, run.id);
                }
            }
        }
        self.interrupt_all(if has_grace {
            Interruption::Stop
        } else {
            Interruption::Abort
        });
    }

    fn interrupt_all(&mut self, how: Interruption) {
        for id in self.attempts.keys() {
            self.effects.interrupt(*id, how);
        }
    }

    /// Returns how the task has ended, once its attempts and payments have.
    pub fn conclude(&mut self) -> Option<(TaskState, Option<Failure>)> {
        let State::Ending(cause) = &self.state else {
            return None;
        };
        if !self.attempts.is_empty() || !self.dispatcher.paying().is_empty() {
            return None;
        }
        let cause = cause.clone();
        // No other run will replace these failures now, and their output tells the user what went
        // wrong.
        for (part, (result, run)) in std::mem::take(&mut self.doubted) {
            self.finish(part, *result, run);
        }
        let failure = match cause {
            Cause::Cancelled => {
                return Some((
                    TaskState::Cancelled,
                    self.effects.record().revocation().cloned(),
                ));
            }
            Cause::Complete => self.effects.record().failure_of_parts(),
            Cause::TimedOut(timeout) if self.is_group() => self.time_out_group(&timeout),
            // The timeout has stopped nothing. For example, the results have waited while this node
            // was away.
            Cause::TimedOut(_) if self.effects.record().parts_left() == 0 => None,
            Cause::TimedOut(failure) | Cause::Failed(failure) => Some(failure),
        };
        Some((
            if failure.is_some() {
                TaskState::Failed
            } else {
                TaskState::Done
            },
            failure,
        ))
    }

    /// Returns the runs of a part that were placed before a restart, and have no attempt.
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
            return Some(Cause::Cancelled);
        }
        // The other ranks would wait for the failed one for ever.
        if self.submission.spec.program.connectivity().ranks.is_some()
            && !record.is_gathering()
            && let Some(failure) = record.failure_of_rank()
        {
            return Some(Cause::Failed(failure));
        }
        if record.waiting().is_empty()
            && self.dispatcher.paying().is_empty()
            && !self.attempts.keys().any(|id| self.is_verifying(*id))
        {
            return Some(Cause::Complete);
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
    // The job for which an agent made a call did not survive. Neither did the knowledge of which
    // parts have started.
    let options = &submission.spec.options;
    if !options.callers.is_empty() || options.at_most_once {
        losses.events.push(Event::Cancelling);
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
