//! Thread priority and timer slack. These functions do nothing on systems other than Linux.

#[cfg(target_os = "linux")]
use std::num::NonZeroU64;

/// Niceness of threads that are not time-critical; see `man 7 sched`.
#[cfg(target_os = "linux")]
const BACKGROUND_NICE: i32 = 5;
/// Timer slack in nanoseconds. With the kernel's default of 50,000 ns, agents would release their results late in every
/// event.
#[cfg(target_os = "linux")]
const SLACK_NS: NonZeroU64 = NonZeroU64::MIN;

/// Lowers the calling thread's priority, so that the time-critical event threads of all nodes on this machine run
/// first.
pub fn lower_thread_priority() {
    // Raising the niceness needs no privileges. If it fails anyway, all threads keep the same priority.
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::setpriority_process(None, BACKGROUND_NICE) {
        tracing::debug!(%error, "failed to set thread niceness");
    }
}

/// Minimises the calling thread's timer slack, so that its timers fire on time.
pub fn minimise_timer_slack() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::thread::set_current_timer_slack(Some(SLACK_NS)) {
        tracing::debug!(%error, "failed to set thread timer slack");
    }
}
