//! Polling with a deadline. This is the only place where tests sleep.

use std::thread;
use std::time::Duration;

use mesh30k_runtime::clock::monotonic_us;

/// Timeout for tests that check correctness rather than speed. To check speed, use
/// [`crate::speed`].
pub const OUTCOME_TIMEOUT: Duration = Duration::from_secs(60);

/// The limits of the polling interval. A poll may start the CLI, so a long wait with short
/// intervals would keep a CPU busy.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(25);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A monotonic stopwatch.
#[derive(Clone, Copy, Debug)]
pub struct Stopwatch(u64);

impl Stopwatch {
    /// Starts the stopwatch.
    pub fn start() -> Self {
        Self(monotonic_us())
    }

    /// Returns the time since the start.
    pub fn elapsed(self) -> Duration {
        Duration::from_micros(monotonic_us().saturating_sub(self.0))
    }
}

/// Sleeps to pace injected faults. To wait for an outcome, use [`wait_until`].
pub fn pause(length: Duration) {
    thread::sleep(length);
}

/// Polls `look` until it returns `Ok`. An `Err` from `look` should describe the current state.
///
/// The polling interval grows from 25 ms to 500 ms. If that matters, use [`wait_closely`].
///
/// # Panics
/// Panics after `within`, with `what` and the last state in the message.
#[track_caller]
pub fn wait_until<T>(what: &str, within: Duration, look: impl FnMut() -> Result<T, String>) -> T {
    wait_since(Stopwatch::start(), what, within, look)
}

/// Like [`wait_until`], but measures the deadline from `begin`.
///
/// # Panics
/// Panics once `within` has passed since `begin`, with `what` and the last state in the message.
#[track_caller]
pub fn wait_since<T>(
    begin: Stopwatch,
    what: &str,
    within: Duration,
    look: impl FnMut() -> Result<T, String>,
) -> T {
    poll(begin, what, within, MAX_POLL_INTERVAL, look)
}

/// Like [`wait_until`], but polls every 25 ms without backoff. Use it to measure a duration, to
/// catch a brief state, or when each poll does a part of the work.
///
/// # Panics
/// Panics after `within`, with `what` and the last state in the message.
#[track_caller]
pub fn wait_closely<T>(what: &str, within: Duration, look: impl FnMut() -> Result<T, String>) -> T {
    poll(Stopwatch::start(), what, within, MIN_POLL_INTERVAL, look)
}

#[track_caller]
fn poll<T>(
    begin: Stopwatch,
    what: &str,
    within: Duration,
    max_interval: Duration,
    mut look: impl FnMut() -> Result<T, String>,
) -> T {
    loop {
        // Check the deadline before polling, not after. A machine stall during a poll then cannot
        // cause a timeout without one more poll.
        let is_last = begin.elapsed() >= within;
        match look() {
            Ok(found) => return found,
            Err(instead) if is_last => {
                panic!(
                    "{what}: not within {} ms; instead: {instead}",
                    within.as_millis()
                )
            }
            Err(_) => thread::sleep(poll_interval(begin.elapsed(), max_interval)),
        }
    }
}

/// Returns an interval that lengthens a wait by at most a tenth.
fn poll_interval(waited: Duration, max_interval: Duration) -> Duration {
    (waited / 10).clamp(MIN_POLL_INTERVAL, max_interval)
}
