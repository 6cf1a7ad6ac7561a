//! Jumps of block time that a private mesh does not count as elapsed time.

use super::WorkingState;
use crate::records::{Due, LeapTotal};
use crate::state::{StateError, keyspace};
use crate::types::{PERIOD_MS, TimeMs};

/// A shorter gap between two blocks is probably downtime. The limit is the same in both directions, so that a wrong
/// clock and its correction cancel out.
const LEAP_MIN_MS: u64 = 30 * PERIOD_MS;

/// A jump of block time, forward or back, across which freezes, votes, scheduled payments and deletions keep their
/// remaining time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Leap {
    from: TimeMs,
    to: TimeMs,
}

impl Leap {
    /// Returns the leap from the parent to the current block, if there is one.
    pub(crate) fn of(working: &WorkingState<'_>) -> Option<Self> {
        let from = working.tip.time;
        let to = working.now;
        (working.kind().is_private() && from.0.abs_diff(to.0) > LEAP_MIN_MS).then_some(Self { from, to })
    }

    /// Adds the leap to the [`LeapTotal`], so that the steady clock does not move.
    pub(crate) fn record(self, working: &mut WorkingState<'_>) -> Result<(), StateError> {
        let length_ms = self.to.0.wrapping_sub(self.from.0).cast_signed();
        let ahead_ms = working.leap_total()?.ahead_ms.saturating_add(length_ms);
        working.write(keyspace::LEAP_TOTAL.to_vec(), &LeapTotal { ahead_ms });
        Ok(())
    }

    /// Moves a time by the length of the leap.
    pub(crate) const fn shift(self, time: TimeMs) -> TimeMs {
        TimeMs(time.0.saturating_add(self.to.0).saturating_sub(self.from.0))
    }

    /// Moves a scheduled action by the length of the leap, and returns its new time.
    pub(crate) fn reschedule(
        self,
        working: &mut WorkingState<'_>,
        at: TimeMs,
        due: &Due,
    ) -> Result<TimeMs, StateError> {
        let shifted = self.shift(at);
        working.unschedule(at, due)?;
        working.schedule(shifted, due);
        Ok(shifted)
    }
}

impl WorkingState<'_> {
    /// Returns the block's time on the steady clock.
    pub(crate) fn steady_now(&self) -> Result<TimeMs, StateError> {
        Ok(self.leap_total()?.steady_time(self.now))
    }

    fn leap_total(&self) -> Result<LeapTotal, StateError> {
        Ok(self.read(keyspace::LEAP_TOTAL)?.unwrap_or_default())
    }
}
