//! Parsers for times and durations on the command line. Times are in UTC and refer to block time.

use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use mesh30k_ledger::types::{SpanMs, TimeMs};

/// Duration units in milliseconds, longest first.
const UNITS: [(&str, u64); 5] =
    [("w", 7 * 86_400_000), ("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000)];

/// A duration, written as a whole number followed by w, d, h, m or s.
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
    #[error("`{0}` is not a duration; use a whole number followed by w, d, h, m or s, such as 36h")]
    Span(String),
    #[error("`{0}` is not a time; use a UTC time such as 2026-12-01T08:00Z, or an offset such as +36h")]
    Instant(String),
}

impl Span {
    pub(crate) const fn of_ms(ms: u64) -> Self {
        Self { ms }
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
        let refused = || WhenError::Span(text.chars().take(40).collect());
        let split = |(name, ms): &(&str, u64)| text.strip_suffix(name).map(|number| (number, *ms));
        let (number, unit_ms) = UNITS.iter().find_map(split).ok_or_else(refused)?;
        let is_number = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit());
        let ms = number.parse::<u64>().ok().filter(|_| is_number).and_then(|number| number.checked_mul(unit_ms));
        ms.map(Self::of_ms).ok_or_else(refused)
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
        instant(text).map(Self::At).ok_or_else(|| WhenError::Instant(text.chars().take(40).collect()))
    }
}

/// Parses a time such as `2026-12-01T08:00Z`, with optional seconds. The year must be 1970 or later.
fn instant(text: &str) -> Option<TimeMs> {
    let time: Timestamp = text.parse().ok()?;
    // jiff also parses offsets, fractions and the compact form; accept only the two documented forms.
    let is_exact = ["%Y-%m-%dT%H:%MZ", "%Y-%m-%dT%H:%M:%SZ"].iter().any(|form| time.strftime(form).to_string() == text);
    u64::try_from(time.as_millisecond()).ok().filter(|_| is_exact).map(TimeMs)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::utc;

    #[test]
    fn times_round_trip_through_text() {
        for text in ["1970-01-01T00:00Z", "2000-02-29T23:59Z", "2026-12-01T08:00Z", "2100-03-01T12:30Z"] {
            let Ok(When::At(time)) = text.parse::<When>() else { panic!("{text}") };
            assert_eq!(utc(time), text.replace('T', " ").replace('Z', " UTC"));
        }
        // `date -u -d @1796112000`.
        assert_eq!("2026-12-01T08:00:00Z".parse(), Ok(When::At(TimeMs(1_796_112_000_000))));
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
        assert_eq!([ms("90s"), ms("10m"), ms("36h")], [Ok(90_000), Ok(600_000), Ok(129_600_000)]);
        assert_eq!([ms("2w"), ms("1d")], [Ok(1_209_600_000), Ok(86_400_000)]);
        let drawn = |ms| Span::of_ms(ms).to_string();
        assert_eq!([drawn(604_800_000), drawn(129_600_000), drawn(61_500)], ["7 d", "1 d 12 h", "1 min 1 s"]);
        assert_eq!([drawn(0), drawn(999)], ["0 ms", "999 ms"]);
        assert_eq!("+36h".parse::<When>().unwrap().resolve_at(TimeMs(1)), TimeMs(129_600_001));
    }

    #[test]
    fn rejects_invalid_times_and_durations() {
        for bad in ["", "tomorrow", "2026-12-01", "2026-12-01T08:00", "2026-13-01T08:00Z", "2026-02-29T08:00Z"] {
            assert!(matches!(bad.parse::<When>(), Err(WhenError::Instant(_))), "{bad}");
        }
        for bad in
            ["2026-12-01T24:00Z", "26-12-01T08:00Z", "2026-1-01T08:00Z", "2026-12-01T08:00:00:00Z", "1969-12-31T00:00Z"]
        {
            assert!(matches!(bad.parse::<When>(), Err(WhenError::Instant(_))), "{bad}");
        }
        for bad in ["+", "+h", "+1", "+-1h", "+1.5h", "+1y", "+99999999999999999999w"] {
            assert!(matches!(bad.parse::<When>(), Err(WhenError::Span(_))), "{bad}");
        }
    }
}
