//! Retry timers for vote and block requests.

use mesh30k_backoff::Backoff;
use mesh30k_ledger::types::TimeMs;

/// Initial retry delay for vote requests, in ms. This allows for several WAN round trips.
pub const VOTE_RETRY_MS: u64 = 400;
/// Maximum retry delay for vote requests, in ms.
pub const VOTE_RETRY_MAX_MS: u64 = 4_000;
/// Delay before the next request while catching up, in ms. The delay gives the rest of the previous
/// response time to arrive.
pub const FOLLOW_UP_MS: u64 = 25;
/// Initial retry delay for block requests, in ms.
pub const FETCH_RETRY_MS: u64 = 300;
/// Maximum retry delay for block requests, in ms.
pub const FETCH_RETRY_MAX_MS: u64 = 5_000;

/// The retry timer of one request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retry {
    backoff: Backoff,
    next: TimeMs,
    attempt: u32,
}

impl Retry {
    /// Creates the timer for votes. The first request is due `VOTE_RETRY_MS` after `restart`.
    pub(super) fn votes() -> Self {
        Self {
            backoff: Backoff::from_millis(VOTE_RETRY_MS, VOTE_RETRY_MAX_MS),
            next: TimeMs(0),
            attempt: 0,
        }
    }

    /// Creates the timer for blocks. The first request is due at `first`.
    pub(super) fn blocks(first: TimeMs) -> Self {
        Self {
            backoff: Backoff::from_millis(FETCH_RETRY_MS, FETCH_RETRY_MAX_MS),
            next: first,
            attempt: 0,
        }
    }

    /// Resets the backoff, so that the next request is due after the initial delay.
    pub(super) fn restart(&mut self, now: TimeMs) {
        self.attempt = 0;
        self.next = now.plus_ms(self.backoff.delay_ms(0));
    }

    /// Schedules the next request after a short delay. Called after a response has advanced the
    /// chain, because the next heights are probably available too.
    pub(super) fn follow_up(&mut self, now: TimeMs) {
        self.attempt = self.attempt.min(1);
        self.next = now.plus_ms(FOLLOW_UP_MS);
    }

    /// Returns the zero-based attempt number if a request is due, and schedules the next request.
    /// If the remaining wait exceeds the maximum delay, the clock has stepped back, and the request
    /// is due immediately.
    pub(super) fn due(&mut self, now: TimeMs) -> Option<u32> {
        let wait_ms = self.next.0.saturating_sub(now.0);
        let longest_ms = self.backoff.delay_ms(u32::MAX);
        if wait_ms > 0 && wait_ms <= longest_ms {
            return None;
        }
        let attempt = self.attempt;
        self.next = now.plus_ms(self.backoff.delay_ms(attempt));
        self.attempt = attempt.saturating_add(1);
        Some(attempt)
    }

    /// Returns when the next request is due.
    pub(super) fn next(&self) -> TimeMs {
        self.next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_continue_after_clock_steps_back() {
        const HOUR_MS: u64 = 3_600_000;
        for mut retry in [Retry::votes(), Retry::blocks(TimeMs(2 * HOUR_MS))] {
            retry.restart(TimeMs(2 * HOUR_MS));
            assert_eq!(retry.due(TimeMs(2 * HOUR_MS)), None);
            let asked = (HOUR_MS..HOUR_MS + 20_000)
                .filter(|ms| retry.due(TimeMs(*ms)).is_some())
                .count();
            assert!((5..=12).contains(&asked), "{asked}");
        }
    }
}
