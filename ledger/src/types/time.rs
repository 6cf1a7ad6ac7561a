//! Instants and lengths of time: machines count milliseconds, people are told dates and hours.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Units of a length of time with their milliseconds, longest first.
const UNITS: [(&str, u64); 4] = [("d", DAY_MS), ("h", 3_600_000), ("min", 60_000), ("s", 1_000)];
const DAY_MS: u64 = 86_400_000;

/// Block time: milliseconds since the Unix epoch. JSON has the number; as text it is a date and a time in UTC, with `{:#}` to the
/// millisecond.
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
    /// This much later, at most the end of time.
    #[must_use]
    pub const fn plus_ms(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }

    /// Milliseconds since an earlier time, 0 when it is not earlier.
    #[must_use]
    pub const fn since_ms(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// The day in UTC as `2026-12-01`, by counting whole years and months from 1970.
    #[must_use]
    pub fn date(self) -> String {
        let mut days = self.0.checked_div(DAY_MS).unwrap_or(0);
        let mut year = 1_970_u64;
        // Five digits of years are more than any chain lives; hledger reads no more.
        while year < 99_999 {
            let length = if is_leap(year) { 366 } else { 365 };
            match days.checked_sub(length) {
                Some(rest) => (days, year) = (rest, year.saturating_add(1)),
                None => break,
            }
        }
        let february = if is_leap(year) { 29 } else { 28 };
        let mut month = 1_u32;
        for length in [31, february, 31, 30, 31, 30, 31, 31, 30, 31, 30] {
            match days.checked_sub(length) {
                Some(rest) => (days, month) = (rest, month.saturating_add(1)),
                None => break,
            }
        }
        format!("{year:04}-{month:02}-{:02}", days.min(30).saturating_add(1))
    }
}

const fn is_leap(year: u64) -> bool {
    year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400))
}

impl fmt::Display for TimeMs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [hour, minute, second] =
            [3_600_000, 60_000, 1_000].map(|unit_ms| self.0.checked_div(unit_ms).unwrap_or_default());
        let (hour, minute, second, ms) = (hour % 24, minute % 60, second % 60, self.0 % 1_000);
        let thousandths = if f.alternate() { format!(".{ms:03}") } else { String::new() };
        f.pad(&format!("{} {hour:02}:{minute:02}:{second:02}{thousandths} UTC", self.date()))
    }
}

/// A length of time in milliseconds. As text it has its two longest units, such as `2 h 5 min`.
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
    fn days_are_those_of_the_calendar() {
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
    fn people_read_dates_and_programs_numbers() {
        let time = TimeMs(1_797_726_330_794);
        assert_eq!(time.to_string(), "2026-12-20 00:25:30 UTC");
        assert_eq!(format!("{time:#}"), "2026-12-20 00:25:30.794 UTC");
        assert_eq!(serde_json::to_string(&time).unwrap(), "1797726330794");
        assert!(TimeMs(u64::MAX).to_string().ends_with("UTC"), "a time without end is one, too");
    }

    #[test]
    fn lengths_have_their_two_longest_units() {
        let told = |ms| SpanMs(ms).to_string();
        assert_eq!([told(0), told(999), told(9_999)], ["0 ms", "999 ms", "9 s"]);
        assert_eq!([told(250_000), told(60_500), told(7_500_000)], ["4 min 10 s", "1 min", "2 h 5 min"]);
        assert_eq!([told(604_800_000), told(200_000_000), told(86_460_000)], ["7 d", "2 d 7 h", "1 d"]);
    }
}
