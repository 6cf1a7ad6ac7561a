//! Keeps frozen time out of a task's timeout, also across a restart.

use mesh30k_ledger::types::{SpanMs, TimeMs};
use mesh30k_types::failure::Failure;

use super::{Event, Submission, TaskRecord};
use crate::status::Stage;

impl TaskRecord {
    /// Returns whether a freeze holds up all of the task's work.
    pub const fn is_frozen(&self) -> bool {
        self.frozen_since.is_some()
    }

    /// Returns the time that counts towards the task's timeout, in milliseconds.
    pub fn elapsed_ms(&self, now: TimeMs) -> u64 {
        self.frozen_since.unwrap_or(now).since_ms(self.started)
    }

    /// Checks the task's timeout. Time in the backlog counts, but frozen time does not.
    pub fn check_timeout(&self, submission: &Submission, now: TimeMs) -> Result<(), Failure> {
        let exceeded = submission
            .spec
            .options
            .timeout_ms
            .filter(|timeout_ms| self.elapsed_ms(now) > *timeout_ms);
        let Some(timeout) = exceeded.map(SpanMs) else {
            return Ok(());
        };
        Err(Failure::timed_out(format!(
            "the task did not finish within its timeout of {timeout}"
        )))
    }

    /// Returns the event to log if `freeze` now holds up the task, or none does. Returns `None` if
    /// that is no change.
    pub fn change_of_freeze(&self, freeze: Option<&Failure>) -> Option<Event> {
        match freeze {
            Some(freeze) if !self.is_frozen() => Some(Event::Frozen {
                detail: freeze.to_string(),
            }),
            None if self.is_frozen() => Some(Event::Thawed),
            _ => None,
        }
    }

    pub(super) fn on_frozen(&mut self, at: TimeMs, detail: String) {
        self.frozen_since.get_or_insert(at);
        self.note(at, None, Stage::Paused, detail);
    }

    pub(super) fn on_thawed(&mut self, at: TimeMs) {
        let Some(since) = self.frozen_since.take() else {
            return;
        };
        self.started = self.started.plus_ms(at.since_ms(since.max(self.started)));
        self.pace.resume(at);
        self.note(at, None, Stage::Resumed, String::new());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::submission;

    #[test]
    fn frozen_time_does_not_elapse() {
        let mut record = TaskRecord::new(&submission());
        let start = record.started;
        record.apply(
            start.plus_ms(10),
            Event::Frozen {
                detail: String::new(),
            },
        );
        assert_eq!(record.elapsed_ms(start.plus_ms(500)), 10);
        record.apply(start.plus_ms(1_000), Event::Thawed);
        assert_eq!(record.elapsed_ms(start.plus_ms(1_005)), 15);
    }
}
