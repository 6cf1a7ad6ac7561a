//! The steady clock, which is block time without its leaps.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::types::TimeMs;

/// The sum of all leaps of block time.
///
/// A deletion cannot be undone when a wrong clock is corrected, so deletions are scheduled on the
/// steady clock.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
)]
pub(crate) struct LeapTotal {
    /// How far block time is ahead of the steady clock.
    pub(crate) ahead_ms: i64,
    /// Number of midnights that block time has crossed backwards, in steps of any size.
    pub(crate) rewound_days: u64,
}

impl LeapTotal {
    pub(crate) const fn steady_time(self, block_time: TimeMs) -> TimeMs {
        TimeMs(block_time.0.saturating_sub_signed(self.ahead_ms))
    }

    pub(crate) const fn block_time(self, steady_time: TimeMs) -> TimeMs {
        TimeMs(steady_time.0.saturating_add_signed(self.ahead_ms))
    }
}
