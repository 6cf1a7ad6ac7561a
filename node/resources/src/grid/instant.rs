//! ISO 8601 timestamp parsing.

use jiff::Timestamp;
use mesh30k_ledger::types::TimeMs;

/// Parses an ISO 8601 timestamp with `Z` or a UTC offset, such as `2026-11-28T20:00+02:00`. Returns
/// `None` for other text and for times before 1970.
pub fn parse_instant(text: &str) -> Option<TimeMs> {
    let time: Timestamp = text.trim().parse().ok()?;
    u64::try_from(time.as_millisecond()).ok().map(TimeMs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_common_timestamp_formats() {
        let cases = [
            ("1970-01-01T00:00:00Z", 0),
            ("2000-02-29T12:30:15.250Z", 951_827_415_250),
            ("2022-07-14T00:00Z", 1_657_756_800_000),
            ("2026-11-28T22:00:00+02:00", 1_795_896_000_000),
            ("2026-11-28T20:00:00.000Z", 1_795_896_000_000),
        ];
        for (text, ms) in cases {
            assert_eq!(parse_instant(text), Some(TimeMs(ms)), "{text}");
        }
    }

    #[test]
    fn rejects_invalid_timestamps() {
        for text in [
            "",
            "now",
            "2026-11-28",
            "2026-11-28T20:00:00",
            "2026-13-01T00:00Z",
            "2023-02-29T00:00Z",
            "2026-1-1T0:0Z",
            "2026-11-28T24:00Z",
            "2026-11-28T20:60Z",
            "1969-12-31T23:59Z",
            "2026-11-28T20:00:00.Z",
            "+026-11-28T20:00Z",
            "2026-11-28T20:00:00+2",
            "9999999999999-01-01T00:00Z",
        ] {
            assert_eq!(parse_instant(text), None, "{text}");
        }
    }
}
