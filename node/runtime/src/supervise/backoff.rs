//! How soon a loop or a program that broke is begun again.

use std::time::Duration;

use mesh30k_ledger::types::TimeMs;

/// After the first crash.
const FIRST_MS: u64 = 100;
/// After many.
const LONGEST_MS: u64 = 30_000;
/// A loop that ran for so long begins with the shortest pause again.
const WELL_AFTER_MS: u64 = 60_000;

/// Twice the pause after each crash that follows soon after the one before.
#[derive(Debug, Default)]
pub struct Backoff {
    /// The last pause, and when it was over.
    last: Option<(u64, TimeMs)>,
}

impl Backoff {
    /// The pause after a crash at `now`.
    pub fn after_crash(&mut self, now: TimeMs) -> Duration {
        let pause_ms = match self.last {
            Some((last_ms, over)) if now.since_ms(over) < WELL_AFTER_MS => last_ms.saturating_mul(2).min(LONGEST_MS),
            _ => FIRST_MS,
        };
        self.last = Some((pause_ms, now.plus_ms(pause_ms)));
        Duration::from_millis(pause_ms)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_loop_that_breaks_again_and_again_is_begun_ever_more_rarely(runs_ms in prop::collection::vec(0..WELL_AFTER_MS, 1..40)) {
            let (mut backoff, mut now, mut last) = (Backoff::default(), TimeMs(5), Duration::ZERO);
            for ran_ms in &runs_ms {
                now = now.plus_ms(*ran_ms);
                let pause = backoff.after_crash(now);
                prop_assert!(pause >= last && pause <= Duration::from_millis(LONGEST_MS));
                prop_assert!(pause > last || pause == Duration::from_millis(LONGEST_MS));
                now = now.plus_ms(pause.as_millis() as u64);
                last = pause;
            }
            // One that was well for a while is a loop like any other.
            prop_assert_eq!(backoff.after_crash(now.plus_ms(WELL_AFTER_MS)), Duration::from_millis(FIRST_MS));
        }
    }
}
