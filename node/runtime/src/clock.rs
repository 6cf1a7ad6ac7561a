//! System clock access.
//!
//! This is the only module of the node that reads the system clocks. All other code takes the time as an argument, so
//! that it can be tested and simulated.
#![expect(clippy::disallowed_methods, reason = "the only place that reads the system clocks")]

use std::sync::OnceLock;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use mesh30k_ledger::types::TimeMs;

/// The origin of monotonic time, set by the first clock reading.
static START: OnceLock<Instant> = OnceLock::new();

/// Returns the wall-clock time in microseconds since the Unix epoch, negative before 1970. It jumps when the system
/// clock is set.
#[must_use]
pub fn wall_us() -> i64 {
    match SystemTime::now().duration_since(UNIX_EPOCH) {
        Ok(after) => i64::try_from(after.as_micros()).unwrap_or(i64::MAX),
        Err(before) => i64::try_from(before.duration().as_micros()).map_or(i64::MIN, |us| -us),
    }
}

/// Returns the wall-clock time in milliseconds since the Unix epoch (the unit of block time), or 0 before 1970.
#[must_use]
pub fn wall_ms() -> u64 {
    u64::try_from(wall_us() / 1_000).unwrap_or(0)
}

/// Returns monotonic microseconds since the first call in this process. Values from different processes are not
/// comparable.
#[must_use]
pub fn monotonic_us() -> u64 {
    let start = *START.get_or_init(Instant::now);
    u64::try_from(Instant::now().saturating_duration_since(start).as_micros()).unwrap_or(u64::MAX)
}

/// Like [`monotonic_us`], but in milliseconds, as used by the sans-IO state machines.
#[must_use]
pub fn monotonic() -> TimeMs {
    TimeMs(monotonic_us().div_euclid(1_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_are_consistent_and_monotonic() {
        let wall = wall_us();
        let first = monotonic_us();
        let second = monotonic_us();
        assert!(second >= first);
        assert!(wall > 1_700_000_000_000_000, "this machine's clock is set to before 2023");
        assert!(wall_ms().abs_diff(u64::try_from(wall / 1_000).unwrap()) < 60_000);
    }
}
