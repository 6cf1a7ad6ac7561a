//! Thread priority and timer slack. Both only improve timing, so a failure is logged and the thread
//! continues.

use std::num::NonZeroU64;

use mesh30k_platform::control::{set_thread_niceness, set_timer_slack};

/// Niceness of threads that are not time-critical; see `man 7 sched`.
const BACKGROUND_NICE: i32 = 5;
/// Timer slack in nanoseconds. With the kernel's default of 50,000 ns, agents would release their
/// results late in every event.
const SLACK_NS: NonZeroU64 = NonZeroU64::MIN;

/// Lowers the calling thread's priority, so that the time-critical event threads of all nodes on
/// this machine run first.
pub fn lower_thread_priority() {
    // Raising the niceness needs no privileges. If it fails anyway, all threads keep the same
    // priority.
    if let Err(error) = set_thread_niceness(BACKGROUND_NICE) {
        tracing::debug!(%error, "failed to set thread niceness");
    }
}

/// Minimises the calling thread's timer slack, so that its timers fire on time.
pub fn minimise_timer_slack() {
    if let Err(error) = set_timer_slack(SLACK_NS) {
        tracing::debug!(%error, "failed to set thread timer slack");
    }
}
