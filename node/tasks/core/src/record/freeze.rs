//! Keeps frozen time out of a task's timeout, also across a restart.

use mesh30k_ledger::types::TimeMs;

use super::TaskRecord;
use crate::status::Stage;

impl TaskRecord {
    /// Returns whether a freeze holds up all of the task's work.
    #[must_use]
    pub const fn is_frozen(&self) -> bool {
        self.frozen_since.is_some()
    }

    /// Returns the time that counts towards the task's timeout, in milliseconds.
    #[must_use]
    pub fn elapsed_ms(&self, now: TimeMs) -> u64 {
        self.frozen_since.unwrap_or(now).since_ms(self.started)
    }

    pub(super) fn on_frozen(&mut self, at: TimeMs, detail: String) {
        self.frozen_since.get_or_insert(at);
        self.note(at, None, Stage::Paused, detail);
    }

    pub(super) fn on_thawed(&mut self, at: TimeMs) {
        let Some(since) = self.frozen_since.take() else { return };
        self.started = self.started.plus_ms(at.since_ms(since.max(self.started)));
        self.note(at, None, Stage::Resumed, String::new());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Event;
    use crate::record::tests::submission;

    #[test]
    fn frozen_time_does_not_elapse() {
        let mut record = TaskRecord::new(&submission());
        let start = record.started;
        record.apply(start.plus_ms(10), Event::Frozen { detail: String::new() });
        assert_eq!(record.elapsed_ms(start.plus_ms(500)), 10);
        record.apply(start.plus_ms(1_000), Event::Thawed);
        assert_eq!(record.elapsed_ms(start.plus_ms(1_005)), 15);
    }
}
