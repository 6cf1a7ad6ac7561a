//! Setting, checking and scheduling [`Deadline`]s.

use super::WorkingState;
use crate::records::{Deadline, Due};
use crate::rejection::Rejection;
use crate::state::{StateError, keyspace};
use crate::types::TimeMs;

impl WorkingState<'_> {
    /// Rejects a time that is not in the future, or is after `latest`.
    pub(crate) fn must_be_ahead(&self, deadline: TimeMs, latest: TimeMs) -> Result<(), Rejection> {
        if deadline <= self.now {
            Err(Rejection::DeadlinePassed {
                deadline,
                time: self.now,
            })
        } else if deadline > latest {
            Err(Rejection::DeadlineTooFar { deadline, latest })
        } else {
            Ok(())
        }
    }

    /// Sets a deadline, and schedules `due` for it.
    pub(crate) fn set_deadline(&mut self, planned: TimeMs, due: &Due) -> Deadline {
        self.schedule(planned, due);
        self.globals().deadline(planned, self.now)
    }

    /// Returns when a deadline passes, counting all global freezes so far.
    pub(crate) fn time_of(&self, deadline: Deadline) -> TimeMs {
        self.globals().time_of(deadline, self.now)
    }

    /// Returns whether a deadline has passed. If a freeze has postponed it, schedules `due` again.
    pub(crate) fn has_passed(&mut self, deadline: Deadline, due: &Due) -> bool {
        let time = self.time_of(deadline);
        if time > self.now {
            self.schedule(time, due);
        }
        time <= self.now
    }

    /// Removes a scheduled action. If a freeze has moved the action to another time, that entry
    /// stays in the queue, so the action must be harmless when it runs.
    pub(crate) fn unschedule(&mut self, at: TimeMs, due: &Due) -> Result<(), StateError> {
        let key = keyspace::due(at, due);
        if self.get(&key)?.is_some() {
            self.remove(key);
        }
        Ok(())
    }
}
