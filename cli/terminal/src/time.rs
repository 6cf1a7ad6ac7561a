//! Formatting of times.

use mesh30k_ledger::types::{SpanMs, TimeMs};

/// Formats a time relative to `now`, using its two largest units: `in 4 min 10 s`, `2 h 5 min ago`.
pub fn from_now(now: TimeMs, then: TimeMs) -> String {
    let span = match now.0.abs_diff(then.0) {
        ..1_000 => "0 s".to_owned(),
        ms => SpanMs(ms).to_string(),
    };
    if then > now {
        format!("in {span}")
    } else {
        format!("{span} ago")
    }
}

/// Formats the UTC hour as two digits.
pub fn hour(time: TimeMs) -> String {
    format!("{:02}", time.0 / 3_600_000 % 24)
}

/// Formats a UTC date and time to the minute.
pub fn utc(time: TimeMs) -> String {
    format!(
        "{} {}:{:02} UTC",
        time.date(),
        hour(time),
        time.0 / 60_000 % 60
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_relative_times() {
        let at = |seconds: u64| TimeMs(1_000_000_000 + seconds * 1_000);
        let told = |now, then| from_now(at(now), at(then));
        assert_eq!(
            [told(0, 9), told(0, 250), told(0, 7_500)],
            ["in 9 s", "in 4 min 10 s", "in 2 h 5 min"]
        );
        assert_eq!(
            [told(7_500, 0), told(200_000, 0), told(5, 5)],
            ["2 h 5 min ago", "2 d 7 h ago", "0 s ago"]
        );
    }

    #[test]
    fn formats_utc_times() {
        assert_eq!(utc(TimeMs(951_827_415_250)), "2000-02-29 12:30 UTC");
        assert_eq!(utc(TimeMs(1_795_896_000_000)), "2026-11-28 20:00 UTC");
    }
}
