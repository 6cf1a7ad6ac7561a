//! Durations as people write them, such as `90s`, `1.5h` or `3 days`.

/// The names of each duration unit, and its length in microseconds. A year has 365.25 days.
const UNITS: [(&[&str], u128); 8] = [
    (&["us", "\u{b5}s"], 1),
    (&["ms"], 1_000),
    (&["s", "sec", "secs", "second", "seconds"], 1_000_000),
    (&["m", "min", "mins", "minute", "minutes"], 60_000_000),
    (&["h", "hr", "hrs", "hour", "hours"], 3_600_000_000),
    (&["d", "day", "days"], 86_400_000_000),
    (&["w", "week", "weeks"], 604_800_000_000),
    (&["y", "year", "years"], 31_557_600_000_000),
];

/// Parses a duration, which is a sequence of decimal numbers with units, into microseconds.
pub fn duration_us(text: &str) -> Option<u128> {
    let mut rest = text.trim();
    let mut total_us = 0_u128;
    loop {
        let (number, tail) =
            rest.split_at(rest.find(|letter: char| !letter.is_ascii_digit() && letter != '.')?);
        let tail = tail.trim_start();
        let (unit, tail) = tail.split_at(
            tail.find(|letter: char| !letter.is_alphabetic())
                .unwrap_or(tail.len()),
        );
        let (_, unit_us) = UNITS.iter().find(|(names, _)| names.contains(&unit))?;

        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
        let scale = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
        total_us = total_us.checked_add(digits.checked_mul(*unit_us)? / scale)?;

        rest = tail.trim_start();
        if rest.is_empty() {
            return Some(total_us);
        }
    }
}
