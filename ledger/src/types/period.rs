//! The accounting period.

use super::TimeMs;

/// Length of an accounting period: one day of block time.
pub const PERIOD_MS: u64 = 24 * 3_600 * 1_000;

/// Returns the index of the period that contains `time`.
pub fn period_of(time: TimeMs) -> u64 {
    time.0.checked_div(PERIOD_MS).unwrap_or(0)
}
