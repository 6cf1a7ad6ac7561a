//! The limits that a user sets on a sweep: `max_running` and `max_fails`.
//!
//! A task that reaches `max_fails` *stops*: it withdraws the parts that have not started, lets the
//! others finish, and then fails. A failure that waits for a second opinion does not count.
//! Probation keeps the number of such failures small.

use mesh30k_types::failure::Failure;

use super::{Action, Dispatcher, Role, Withdrawal};
use crate::record::TaskRecord;
use crate::run::Phase;

impl Dispatcher<'_> {
    /// Returns whether `max_running` forbids another attempt. A part that waits on a host counts,
    /// because the host starts it without asking.
    pub(super) fn is_at_running_limit(&self) -> bool {
        let runs = self.attempts.len().saturating_add(self.returning.len());
        let limit = self.submission.spec.options.max_running;
        limit.is_some_and(|limit| runs >= limit.get() as usize)
    }

    /// Returns whether the task has reached `max_fails`.
    pub(super) fn is_stopping(&self, record: &TaskRecord) -> bool {
        let limit = self.submission.spec.options.max_fails;
        limit.is_some_and(|limit| record.new_failures() >= limit.get())
    }

    /// Withdraws a part of a stopping task that has not been seen to start.
    pub(super) fn withdraw_unstarted(&mut self) -> Option<(u32, Action)> {
        let (&(part, on), attempt) = self
            .attempts
            .iter_mut()
            .find(|(_, attempt)| attempt.role != Role::Stopped && !attempt.phase.has_started())?;
        attempt.role = Role::Stopped;
        Some((part, Action::Withdraw(on, Withdrawal::MaxFails)))
    }

    /// Returns the failure of a task that has stopped. It does not wait for a silent host, whose
    /// results a retry collects.
    pub(crate) fn failure_after_stop(&self, record: &TaskRecord) -> Option<Failure> {
        let limit = self.submission.spec.options.max_fails?;
        if !self.is_stopping(record) {
            return None;
        }

        let has_runs = self.attempts.values().any(|it| it.phase != Phase::Silent);
        let mut returning = self.returning.iter();
        let has_earlier_runs = returning.any(|(part, on)| {
            record
                .run_on(*part, *on)
                .is_some_and(|run| run.free.is_some())
        });
        if has_runs || has_earlier_runs {
            return None;
        }

        // The failures that wait for a second opinion end with the task.
        let left = record.waiting().len().saturating_sub(self.doubted.len());
        Some(Failure::failed(format!(
            "stopped by --max-fails {limit}, with {left} of {} parts not run",
            record.parts().len()
        )))
    }
}
