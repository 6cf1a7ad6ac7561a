//! Exponential decay in whole half-lives.

use crate::types::TimeMs;

/// Time in which a score moves halfway back to its initial value: 30 days.
pub const HALF_LIFE_MS: u64 = 30 * 24 * 3_600 * 1_000;

/// A number of whole elapsed half-lives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HalfLives(u64);

impl HalfLives {
    pub(crate) fn between(since: TimeMs, now: TimeMs) -> Self {
        Self(now.since_ms(since).checked_div(HALF_LIFE_MS).unwrap_or(0))
    }

    /// Returns the end of the last whole half-life. The next half-life starts there. If it started at the last update
    /// instead, frequent updates would prevent decay.
    pub(crate) fn end(self, since: TimeMs) -> TimeMs {
        since.plus_ms(self.0.saturating_mul(HALF_LIFE_MS))
    }

    /// Returns `value` after decaying towards `start`.
    pub(crate) fn drift(self, value: u32, start: u32) -> u32 {
        let away = value.abs_diff(start) >> u32::try_from(self.0).unwrap_or(u32::MAX).min(31);
        if value >= start { start.saturating_add(away) } else { start.saturating_sub(away) }
    }
}
