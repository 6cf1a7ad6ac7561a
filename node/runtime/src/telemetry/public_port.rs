//! Metrics of the public HTTP port. They are process-wide, because the port opens before the node
//! starts.

#![expect(clippy::expect_used, reason = "the metric names are valid constants")]

use std::sync::LazyLock;

use mesh30k_ledger::types::TimeMs;
use prometheus::{IntCounter, IntCounterVec, IntGauge, Opts};

/// Number of requests that the port has answered.
pub static REQUESTS: LazyLock<IntCounter> = LazyLock::new(|| {
    let help = "Requests that the public port answered.";
    IntCounter::new("mesh30k_public_requests_total", help).expect("the metric name is valid")
});

/// Number of requests that the port has refused with status 429, by class.
pub static RATE_LIMITED: LazyLock<IntCounterVec> = LazyLock::new(|| {
    let help = "Requests that the public port refused with status 429, by class.";
    let options = Opts::new("mesh30k_public_rate_limited_total", help);
    IntCounterVec::new(options, &["class"]).expect("the metric and label names are valid")
});

/// Number of connections that the port has closed because of a limit.
pub static DROPPED: LazyLock<IntCounter> = LazyLock::new(|| {
    let help = "Connections that the public port closed because of its connection limits.";
    IntCounter::new("mesh30k_public_connections_dropped_total", help)
        .expect("the metric name is valid")
});

/// Unix time, in seconds, at which the served network file expires. It is 0 if the node serves
/// none.
pub static FILE_EXPIRY_S: LazyLock<IntGauge> = LazyLock::new(|| {
    let help =
        "Unix time at which the published network file expires, or 0 if this node publishes none.";
    IntGauge::new("mesh30k_public_file_expiry_timestamp_seconds", help)
        .expect("the metric name is valid")
});

/// Returns the time at which the served network file expires, if the node serves one.
pub fn file_expiry() -> Option<TimeMs> {
    let expiry_s = u64::try_from(FILE_EXPIRY_S.get())
        .ok()
        .filter(|expiry_s| *expiry_s > 0)?;
    Some(TimeMs(expiry_s.saturating_mul(1_000)))
}
