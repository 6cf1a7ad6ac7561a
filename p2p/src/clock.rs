//! The crate's access to the monotonic clock. Decision logic takes `now` as a parameter instead of
//! reading it.

pub(crate) use std::time::Instant;

/// Returns the current monotonic time.
#[allow(
    clippy::disallowed_methods,
    reason = "the designated wrapper for the monotonic clock"
)]
pub(crate) fn now() -> Instant {
    Instant::now()
}
