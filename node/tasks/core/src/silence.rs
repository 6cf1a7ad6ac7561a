//! Measures how long a host has been silent, without counting the time for which the requester itself was suspended.

use mesh30k_ledger::types::TimeMs;

/// A poll that takes this much longer than its timeout was interrupted by a suspension.
const SUSPENSION_MS_MIN: u64 = 2_000;
/// The time that a machine gets to reconnect after a suspension.
const RECONNECT_MS: u64 = 30_000;

/// The silence of one host. Times come from the system clock, because it also advances during a suspension.
#[derive(Clone, Copy, Debug)]
pub struct Silence {
    since: TimeMs,
    polled: TimeMs,
}

impl Silence {
    /// Starts measuring at the first order, or at an answer.
    #[must_use]
    pub const fn since(now: TimeMs) -> Self {
        Self { since: now, polled: now }
    }

    /// Records an unanswered poll that could take up to `timeout_ms`. Returns the silence so far, in milliseconds.
    pub fn on_unanswered(&mut self, timeout_ms: u64, now: TimeMs) -> u64 {
        if now < self.polled || now.since_ms(self.polled) > timeout_ms.saturating_add(SUSPENSION_MS_MIN) {
            self.since = now.plus_ms(RECONNECT_MS);
        }
        self.polled = now;
        now.since_ms(self.since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_suspension_is_not_blamed_on_the_host() {
        let mut silence = Silence::since(TimeMs(0));
        let polls = [20_000, 1_000_000, 1_020_000, 1_040_000];
        assert_eq!(polls.map(|at| silence.on_unanswered(20_000, TimeMs(at))), [20_000, 0, 0, 10_000]);
    }
}
