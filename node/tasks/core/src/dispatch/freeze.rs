//! Freezes: a task waits until the freeze ends, and the frozen time does not count against its
//! hosts.

use mesh30k_ledger::types::TimeMs;
use mesh30k_types::failure::Failure;

use super::{Assignment, Dispatcher, Progress};
use crate::record::TaskRecord;
use crate::schedule::CandidateId;
use crate::schedule::stall::Stalls;

impl Assignment {
    pub(super) const fn is_frozen(&self) -> bool {
        self.frozen_since.is_some()
    }

    /// Returns the attempt's age without its frozen time, in milliseconds.
    pub(super) fn unfrozen_ms(&self, now: TimeMs) -> u64 {
        self.frozen_since.unwrap_or(now).since_ms(self.started)
    }
}

impl Dispatcher<'_> {
    /// Records the freeze that covers an attempt, or that none does. The driver repeats this
    /// regularly.
    pub fn on_freeze(&mut self, part: u32, on: CandidateId, freeze: Option<&Failure>, now: TimeMs) {
        let Some(attempt) = self.attempts.get_mut(&(part, on)) else {
            return;
        };
        if let Some(freeze) = freeze {
            attempt.frozen_since.get_or_insert(now);
            self.attempt_freeze = Some(freeze.clone());
        } else if let Some(since) = attempt.frozen_since.take() {
            attempt.started = attempt.started.plus_ms(now.since_ms(since));
            attempt.phase_since = now;
        }
    }

    /// Returns whether a survey has answered. Until then, the dispatcher cannot tell whether a
    /// freeze has ended.
    pub const fn knows_freezes(&self) -> bool {
        self.coverage.is_some()
    }

    /// Returns the task's progress if a freeze holds up all of its work.
    pub(super) fn progress_if_frozen(
        &mut self,
        record: &TaskRecord,
        now: TimeMs,
    ) -> Option<Progress> {
        let freeze = self.blocking_freeze(record)?.clone();
        if self.submission.spec.options.fail_if_frozen {
            return Some(Progress::Stuck(freeze));
        }
        self.on_wake(now);
        self.stalls = Stalls::default();
        Some(Progress::Frozen(freeze))
    }

    fn blocking_freeze(&self, record: &TaskRecord) -> Option<&Failure> {
        if !self.attempts.is_empty() {
            if !self.attempts.values().all(Assignment::is_frozen) {
                return None;
            }
            return self.attempt_freeze.as_ref();
        }
        let freeze = self.coverage.as_ref()?.freeze.as_ref()?;
        let has_host = match record.waiting().first() {
            Some(part) => self.usable(*part).next().is_some(),
            None => !self.scheduler.candidates().is_empty(),
        };
        (!has_host).then_some(freeze)
    }
}
