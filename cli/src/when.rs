//! Parsers for times and durations on the command line. Times refer to block time.

use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use mesh30k_ledger::types::{SpanMs, TimeMs};
use mesh30k_text::duration_us;

pub(crate) const SECOND_MS: u64 = 1_000;
pub(crate) const MINUTE_MS: u64 = 60_000;
pub(crate) const HOUR_MS: u64 = 3_600_000;
pub(crate) const DAY_MS: u64 = 86_400_000;

/// A duration, such as `90s`, `1.5h`, `1h30m` or `3 days`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) ms: u64,
}

/// An absolute time, or an offset from now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum When {
    At(TimeMs),
    In(Span),
}

/// An invalid time or duration.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WhenError {
    #[error(
        "`{0}` is not a duration; use a number with a unit (ms, s, m, h, d, w or y), such as 90s, \
         1.5h or 1h30m"
    )]
    Span(String),
    #[error(
        "`{0}` is not a time; include the time zone, as in 2026-12-01T08:00Z or \
         2026-12-01T10:00+02:00, or use a delay such as +36h"
    )]
    Instant(String),
    #[error("must be from {} to {}", SpanMs(*min_ms), SpanMs(*max_ms))]
    OutOfRange { min_ms: u64, max_ms: u64 },
}

impl Span {
    pub(crate) const fn of_ms(ms: u64) -> Self {
        Self { ms }
    }

    /// Returns a parser for an option that accepts `min_ms` to `max_ms`, inclusive.
    pub(crate) fn within(
        min_ms: u64,
        max_ms: u64,
    ) -> impl Fn(&str) -> Result<Self, WhenError> + Clone + Send + Sync {
        move |text: &str| {
            let span = text.parse::<Self>()?;
            if !(min_ms..=max_ms).contains(&span.ms) {
                return Err(WhenError::OutOfRange { min_ms, max_ms });
            }
            Ok(span)
        }
    }

    /// Returns the duration in microseconds.
    pub(crate) fn us(self) -> i64 {
        i64::try_from(self.ms.saturating_mul(1_000)).unwrap_or(i64::MAX)
    }
}

impl When {
    /// Resolves to an absolute time, given the current time.
    pub(crate) const fn resolve_at(self, now: TimeMs) -> TimeMs {
        match self {
            Self::At(time) => time,
            Self::In(span) => now.plus_ms(span.ms),
        }
    }
}

impl FromStr for Span {
    type Err = WhenError;

    fn from_str(text: &str) -> Result<Self, WhenError> {
        let ms = duration_us(text).and_then(|us| u64::try_from(us / 1_000).ok());
        ms.map(Self::of_ms)
            .ok_or_else(|| WhenError::Span(text.chars().take(40).collect()))
    }
}

/// Shows the two largest non-zero units.
impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        SpanMs(self.ms).fmt(f)
    }
}

impl FromStr for When {
    type Err = WhenError;

    fn from_str(text: &str) -> Result<Self, WhenError> {
        if let Some(ahead) = text.strip_prefix('+') {
            return ahead.parse().map(Self::In);
        }
        instant(text)
            .map(Self::At)
            .ok_or_else(|| WhenError::Instant(text.chars().take(40).collect()))
    }
}

/// Parses a time with a time zone: `Z`, ` UTC` or an offset. The year must be 1970 or later.
fn instant(text: &str) -> Option<TimeMs> {
    let time: Timestamp = text.replace(" UTC", "Z").parse().ok()?;
    u64::try_from(time.as_millisecond()).ok().map(TimeMs)
}

#[cfg(test)]
mod tests {
    use super::*;
    use mesh30k_terminal::utc;

    #[test]
    fn times_round_trip_through_text() {
        for text in [
            "1970-01-01T00:00Z",
            "2000-02-29T23:59Z",
            "2026-12-01T08:00Z",
            "2100-03-01T12:30Z",
        ] {
            let Ok(When::At(time)) = text.parse::<When>() else {
                panic!("{text}")
            };
            assert_eq!(utc(time), text.replace('T', " ").replace('Z', " UTC"));
        }
        // `date -u -d @1796112000`.
        for text in [
            "2026-12-01T08:00:00Z",
            "2026-12-01T10:00+02:00",
            "2026-12-01T13:30+0530",
            "2026-12-01 08:00 UTC",
        ] {
            assert_eq!(
                text.parse(),
                Ok(When::At(TimeMs(1_796_112_000_000))),
                "{text}"
            );
        }
    }

    /// Covers a full 400-year Gregorian cycle.
    #[test]
    fn day_numbers_are_consecutive() {
        let mut expected = 0;
        for year in 1970..2370_u64 {
            for month in 1..=12 {
                for day in 1..=31 {
                    if let Some(time) = instant(&format!("{year}-{month:02}-{day:02}T00:00Z")) {
                        assert_eq!(time, TimeMs(expected * 86_400_000), "{year}-{month}-{day}");
                        expected += 1;
                    }
                }
            }
        }
        assert_eq!(expected, 146_097);
    }

    #[test]
    fn parses_and_formats_durations() {
        let ms = |text: &str| text.parse::<Span>().map(|span| span.ms);
        assert_eq!(
            [ms("90s"), ms("10m"), ms("36h")],
            [Ok(90_000), Ok(600_000), Ok(129_600_000)]
        );
        assert_eq!([ms("2w"), ms("1d")], [Ok(1_209_600_000), Ok(86_400_000)]);
        for text in ["1.5h", "1h30m", "1 h 30 min", "90 minutes", "5400000ms"] {
            assert_eq!(ms(text), Ok(5_400_000), "{text}");
        }
        assert_eq!(
            (duration_us("0.05ms"), ms("4y")),
            (Some(50), Ok(35_064 * HOUR_MS))
        );
        assert_eq!(
            Span::within(SECOND_MS, MINUTE_MS)("2m")
                .unwrap_err()
                .to_string(),
            "must be from 1 s to 1 min"
        );
        let drawn = |ms| Span::of_ms(ms).to_string();
        assert_eq!(
            [drawn(604_800_000), drawn(129_600_000), drawn(61_500)],
            ["7 d", "1 d 12 h", "1 min 1 s"]
        );
        assert_eq!([drawn(0), drawn(999)], ["0 ms", "999 ms"]);
        assert_eq!(
            "+36h".parse::<When>().unwrap().resolve_at(TimeMs(1)),
            TimeMs(129_600_001)
        );
    }

    #[test]
    fn rejects_invalid_times_and_durations() {
        for bad in [
            "",
            "tomorrow",
            "2026-12-01",
            "2026-12-01T08:00",
            "2026-13-01T08:00Z",
            "2026-02-29T08:00Z",
        ] {
            assert!(
                matches!(bad.parse::<When>(), Err(WhenError::Instant(_))),
                "{bad}"
            );
        }
        for bad in [
            "2026-12-01T24:00Z",
            "26-12-01T08:00Z",
            "2026-1-01T08:00Z",
            "2026-12-01T08:00:00:00Z",
            "1969-12-31T00:00Z",
        ] {
            assert!(
                matches!(bad.parse::<When>(), Err(WhenError::Instant(_))),
                "{bad}"
            );
        }
        for bad in [
            "+",
            "+h",
            "+1",
            "+-1h",
            "+1.5.2h",
            "+1h30",
            "+1M",
            "+99999999999999999999w",
        ] {
            assert!(
                matches!(bad.parse::<When>(), Err(WhenError::Span(_))),
                "{bad}"
            );
        }
    }
}
