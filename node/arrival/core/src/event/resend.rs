//! Retransmission of actions on the way to attached agents.
//!
//! No standby can replace an attached agent, so each level repeats the event, or its cancellation,
//! until the target time. This covers lost messages, a node whose ledger lags, a restart and a
//! failover. Receivers ignore duplicates.

use mesh30k_types::time::MeshTimeUs;

/// Minimum interval while the receiver has not confirmed the message.
const UNCONFIRMED_US: i64 = 200_000;
/// Minimum interval after a confirmation. The receiver may still restart or be replaced.
const CONFIRMED_US: i64 = 3_000_000;
const MAX_INTERVAL_US: i64 = 60_000_000;
/// Nothing is repeated this close to the target time, when hosts need their CPU for the action.
const QUIET_US: i64 = 100_000;

/// The retransmission timer for one receiver. Intervals double at first, and halve as the target
/// time approaches.
#[derive(Clone, Copy, Debug)]
pub(super) struct ResendTimer {
    first: MeshTimeUs,
    last: MeshTimeUs,
    target: MeshTimeUs,
}

impl ResendTimer {
    pub(super) const fn new(now: MeshTimeUs, target: MeshTimeUs) -> Self {
        Self {
            first: now,
            last: now,
            target,
        }
    }

    /// Returns the time of the next retransmission, or `None` if it would come too late.
    pub(super) fn due(&self, is_confirmed: bool) -> Option<MeshTimeUs> {
        let elapsed_us = self.last.since_us(self.first);
        let remaining_us = self.target.since_us(self.last);
        let least_us = if is_confirmed {
            CONFIRMED_US
        } else {
            UNCONFIRMED_US
        };
        let due = self.last.plus_us(
            elapsed_us
                .min(remaining_us / 2)
                .clamp(least_us, MAX_INTERVAL_US),
        );
        (due < self.target.minus_us(QUIET_US)).then_some(due)
    }

    /// Returns whether to retransmit now, and restarts the timer if it was due.
    pub(super) fn take_if_due(&mut self, now: MeshTimeUs, is_confirmed: bool) -> bool {
        let is_due = self.due(is_confirmed).is_some_and(|due| due <= now);
        if is_due {
            self.last = now;
        }
        is_due && now < self.target
    }
}

/// A repeated event enrols further agents only this long after its first copy. This allows for a
/// lagging ledger at the receiver. An agent that appears later was attached after the event was
/// sent.
pub(super) const LATE_ENROLMENT_US: i64 = 2_000_000;
