//! Jumps of block time that do not count as elapsed time.
//!
//! Block time follows the validators' clocks, so it jumps after an outage, and when most clocks go
//! wrong or are corrected.

use super::WorkingState;
use crate::records::{Due, LeapTotal};
use crate::state::{StateError, keyspace};
use crate::types::{PERIOD_MS, TimeMs, period_of};

/// A gap between two blocks counts as a leap only above this length; a shorter one is probably
/// downtime. The limit is the same in both directions, so that a wrong clock and its correction
/// cancel out.
const LEAP_MIN_MS: u64 = 30 * PERIOD_MS;

/// A large jump of block time, forward or back. Freezes, votes, terms, streams, the dividend
/// quarter and deletions are shifted by it, so that they keep their remaining time.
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
        (from.0.abs_diff(to.0) > LEAP_MIN_MS).then_some(Self { from, to })
    }

    /// Adds the leap to the [`LeapTotal`], so that the steady clock does not move.
    pub(crate) fn record(self, working: &mut WorkingState<'_>) -> Result<(), StateError> {
        let length_ms = self.to.0.wrapping_sub(self.from.0).cast_signed();
        let total = working.leap_total()?;
        let ahead_ms = total.ahead_ms.saturating_add(length_ms);
        working.write(
            keyspace::LEAP_TOTAL.to_vec(),
            &LeapTotal { ahead_ms, ..total },
        );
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

    /// Returns the number of the day for daily limits. It never decreases, and increases at each
    /// midnight of block time. A limit therefore neither renews when the time goes back, nor waits
    /// until the time has caught up.
    pub(crate) fn limit_day(&self) -> Result<u64, StateError> {
        Ok(period_of(self.now).saturating_add(self.leap_total()?.rewound_days))
    }

    /// Keeps [`Self::limit_day`] unchanged in a block whose time has gone back.
    pub(crate) fn record_rewind(&mut self) -> Result<(), StateError> {
        let total = self.leap_total()?;
        let days = period_of(self.tip.time).saturating_sub(period_of(self.now));
        let rewound_days = total.rewound_days.saturating_add(days);
        self.write(
            keyspace::LEAP_TOTAL.to_vec(),
            &LeapTotal {
                rewound_days,
                ..total
            },
        );
        Ok(())
    }

    fn leap_total(&self) -> Result<LeapTotal, StateError> {
        Ok(self.read(keyspace::LEAP_TOTAL)?.unwrap_or_default())
    }
}
