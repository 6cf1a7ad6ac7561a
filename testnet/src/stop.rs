//! Graceful shutdown: turns Ctrl-C and SIGTERM into a flag that the supervisor polls.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

/// Maximum uninterrupted sleep, so that Ctrl-C is noticed quickly.
const SLICE: Duration = Duration::from_millis(50);
/// Exit code when a second signal terminates the process immediately.
const EXIT_AT_ONCE: i32 = 130;

/// The error returned after Ctrl-C or SIGTERM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("interrupted by Ctrl-C or SIGTERM")]
pub struct Stopped;

/// A flag set by the first Ctrl-C or SIGTERM. A second signal terminates the process and its nodes
/// immediately.
#[derive(Clone, Debug, Default)]
pub struct StopFlag(Arc<AtomicBool>);

impl StopFlag {
    /// Installs the signal handlers.
    pub fn install() -> std::io::Result<Self> {
        let stop = Self::default();
        for signal in [SIGINT, SIGTERM] {
            // Register the conditional shutdown first. Otherwise the first signal would set the
            // flag and then terminate the process.
            flag::register_conditional_shutdown(signal, EXIT_AT_ONCE, Arc::clone(&stop.0))?;
            flag::register(signal, Arc::clone(&stop.0))?;
        }
        Ok(stop)
    }

    /// Returns true if shutdown was requested.
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Checks that shutdown has not been requested.
    pub fn check(&self) -> Result<(), Stopped> {
        if self.is_set() { Err(Stopped) } else { Ok(()) }
    }

    /// Sleeps for `time`, waking early if shutdown is requested.
    pub fn pause(&self, time: Duration) -> Result<(), Stopped> {
        let mut left = time;
        while !left.is_zero() {
            self.check()?;
            let piece = left.min(SLICE);
            thread::sleep(piece);
            left = left.saturating_sub(piece);
        }
        self.check()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_returns_immediately_after_stop() {
        let stop = StopFlag::default();
        assert_eq!(stop.pause(Duration::from_millis(1)), Ok(()));
        stop.0.store(true, Ordering::Relaxed);
        assert_eq!(stop.pause(Duration::from_secs(3_600)), Err(Stopped));
    }
}
