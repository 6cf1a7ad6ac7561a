//! Wall-clock access, used for transaction expiry and timeouts.
#![expect(
    clippy::disallowed_methods,
    reason = "the only place in the client that reads the clock"
)]

use std::time::{SystemTime, UNIX_EPOCH};

/// Returns microseconds since the Unix epoch, or 0 before 1970.
pub(crate) fn wall_us() -> i64 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    i64::try_from(since.as_micros()).unwrap_or(i64::MAX)
}

/// Returns milliseconds since the Unix epoch, the unit of block time.
pub(crate) fn wall_ms() -> u64 {
    wall_us().unsigned_abs() / 1_000
}
