//! The delay before a crashed task or program restarts.

use std::time::Duration;

use mesh30k_backoff::Backoff;
use mesh30k_ledger::types::TimeMs;

/// Delay after the first crash.
const FIRST_MS: u64 = 100;
/// Maximum delay.
const LONGEST_MS: u64 = 30_000;
/// The delay resets after a run of at least this duration.
const RESET_AFTER_MS: u64 = 60_000;

/// A restart delay that backs off with each crash, and resets after a long enough run.
#[derive(Debug, Default)]
pub struct RestartDelay {
    /// Number of crashes since the last long run.
    crashes: u32,
    restarted_at: TimeMs,
}

impl RestartDelay {
    /// Returns the restart delay for a crash at `now`.
    pub fn after_crash(&mut self, now: TimeMs) -> Duration {
        if now.since_ms(self.restarted_at) >= RESET_AFTER_MS {
            self.crashes = 0;
        }
        let pause_ms = Backoff::from_millis(FIRST_MS, LONGEST_MS).delay_ms(self.crashes);
        self.crashes = self.crashes.saturating_add(1);
        self.restarted_at = now.plus_ms(pause_ms);
        Duration::from_millis(pause_ms)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn delay_grows_with_repeated_crashes(runs_ms in prop::collection::vec(0..RESET_AFTER_MS, 1..40)) {
            let mut backoff = RestartDelay::default();
            let mut now = TimeMs(5);
            let mut last = Duration::ZERO;
            for ran_ms in &runs_ms {
                now = now.plus_ms(*ran_ms);
                let pause = backoff.after_crash(now);
                prop_assert!(pause >= last && pause <= Duration::from_millis(LONGEST_MS));
                prop_assert!(pause > last || pause == Duration::from_millis(LONGEST_MS));
                now = now.plus_ms(pause.as_millis() as u64);
                last = pause;
            }
            // A long enough run resets the delay.
            prop_assert_eq!(backoff.after_crash(now.plus_ms(RESET_AFTER_MS)), Duration::from_millis(FIRST_MS));
        }
    }
}
