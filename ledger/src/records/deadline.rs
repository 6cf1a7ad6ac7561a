//! Deadlines that pause during a global freeze.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Globals;
use crate::types::TimeMs;

/// A time by which an account must act. Transactions are refused during a global freeze, so each
/// freeze postpones the deadline by its own length.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Deadline {
    /// The deadline if no freeze happens after it is set.
    pub planned: TimeMs,
    /// The total length of all global freezes before the deadline was set, in ms.
    pub frozen_before_ms: u64,
}

impl Globals {
    /// Sets a deadline at block time `now`.
    pub fn deadline(&self, planned: TimeMs, now: TimeMs) -> Deadline {
        Deadline {
            planned,
            frozen_before_ms: self.frozen_ms_at(now),
        }
    }

    /// Returns when a deadline passes, counting all global freezes up to `now`.
    pub fn time_of(&self, deadline: Deadline, now: TimeMs) -> TimeMs {
        deadline.planned.plus_ms(
            self.frozen_ms_at(now)
                .saturating_sub(deadline.frozen_before_ms),
        )
    }
}
