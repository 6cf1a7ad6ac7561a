//! Timestamps and durations in milliseconds, with human-readable formatting.

use borsh::{BorshDeserialize, BorshSerialize};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Duration units and their lengths in milliseconds, longest first.
const UNITS: [(&str, u64); 4] = [
    ("d", DAY_MS),
    ("h", 3_600_000),
    ("min", 60_000),
    ("s", 1_000),
];
const DAY_MS: u64 = 86_400_000;

/// Block time in milliseconds since the Unix epoch. It is a number in JSON and displays as a UTC
/// date and time; `{:#}` adds milliseconds.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    std::hash::Hash,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(transparent)]
pub struct TimeMs(pub u64);

impl TimeMs {
    /// Adds a duration, saturating on overflow.
    #[must_use]
    pub const fn plus_ms(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }

    /// Returns the milliseconds since `earlier`, or 0 if `earlier` is later.
    pub const fn since_ms(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Returns the date in UTC, such as `2026-12-01`.
    pub fn date(self) -> String {
        self.utc().date().to_string()
    }

    /// Returns the calendar date and time in UTC, clamped to the end of the year 9999.
    fn utc(self) -> DateTime {
        let timestamp = i64::try_from(self.0)
            .ok()
            .and_then(|ms| Timestamp::from_millisecond(ms).ok());
        timestamp.map_or(DateTime::MAX, |timestamp| {
            Offset::UTC.to_datetime(timestamp)
        })
    }
}

impl fmt::Display for TimeMs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let utc = self.utc();
        let decimals = if f.alternate() { 3 } else { 0 };
        f.pad(&format!("{} {:.decimals$} UTC", utc.date(), utc.time()))
    }
}

/// A duration in milliseconds. It displays its two largest units, such as `2 h 5 min`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SpanMs(pub u64);

impl fmt::Display for SpanMs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(longest) = UNITS.iter().position(|(_, unit_ms)| self.0 >= *unit_ms) else {
            return f.pad(&format!("{} ms", self.0));
        };
        let mut rest_ms = self.0;
        let mut shown = String::new();
        for (name, unit_ms) in UNITS.iter().skip(longest).take(2) {
            let count = rest_ms.checked_div(*unit_ms).unwrap_or_default();
            rest_ms = rest_ms.checked_rem(*unit_ms).unwrap_or_default();
            if count > 0 {
                let between = if shown.is_empty() { "" } else { " " };
                shown.push_str(&format!("{between}{count} {name}"));
            }
        }
        f.pad(&shown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_match_gregorian_calendar() {
        for (ms, day) in [
            (0, "1970-01-01"),
            (951_782_400_000, "2000-02-29"),
            (1_709_164_800_000, "2024-02-29"),
            (1_735_603_200_000, "2024-12-31"),
            (1_735_689_600_000, "2025-01-01"),
            (1_800_000_000_000, "2027-01-15"),
            (4_107_542_400_000, "2100-03-01"),
        ] {
            assert_eq!(TimeMs(ms).date(), day);
        }
    }

    #[test]
    fn displays_as_date_and_serialises_as_number() {
        let time = TimeMs(1_797_726_330_794);
        assert_eq!(time.to_string(), "2026-12-20 00:25:30 UTC");
        assert_eq!(format!("{time:#}"), "2026-12-20 00:25:30.794 UTC");
        assert_eq!(serde_json::to_string(&time).unwrap(), "1797726330794");
        assert!(
            TimeMs(u64::MAX).to_string().ends_with("UTC"),
            "a time without end is one, too"
        );
    }

    #[test]
    fn duration_shows_two_largest_units() {
        let told = |ms| SpanMs(ms).to_string();
        assert_eq!([told(0), told(999), told(9_999)], ["0 ms", "999 ms", "9 s"]);
        assert_eq!(
            [told(250_000), told(60_500), told(7_500_000)],
            ["4 min 10 s", "1 min", "2 h 5 min"]
        );
        assert_eq!(
            [told(604_800_000), told(200_000_000), told(86_460_000)],
            ["7 d", "2 d 7 h", "1 d"]
        );
    }
}
