//! Retry state of a duty: exponential backoff with a limit on attempts.

use mesh30k_api::status::DutyState;
use mesh30k_chain::retry_policy::{RETRY_BACKOFF, RETRY_MAX_MS, TRIES_MAX};
use mesh30k_ledger::types::TimeMs;

/// The retry state of one transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RetryState {
    pub(super) state: DutyState,
    pub(super) tries: u32,
    next_at: TimeMs,
}

impl RetryState {
    /// Creates a state whose first attempt is due at `next_at`.
    pub(super) const fn waiting(next_at: TimeMs) -> Self {
        Self {
            state: DutyState::Pending,
            tries: 0,
            next_at,
        }
    }

    /// Marks the transaction as recorded on the ledger, regardless of which attempt submitted it.
    pub(super) const fn done(&mut self) {
        self.state = DutyState::Done;
    }

    /// Returns whether to attempt the transaction now, and counts the attempt.
    ///
    /// If the account cannot pay the fee, no attempt is counted, because funds may arrive later.
    pub(super) fn begin_attempt_if_due(
        &mut self,
        now: TimeMs,
        can_pay: impl FnOnce() -> bool,
    ) -> bool {
        if !self.is_open() || now < self.next_at {
            return false;
        }
        if self.tries >= TRIES_MAX {
            self.state = DutyState::Abandoned;
        } else if can_pay() {
            self.state = DutyState::Pending;
            self.next_at = now.plus_ms(RETRY_BACKOFF.delay_ms(self.tries));
            self.tries = self.tries.saturating_add(1);
            return true;
        } else {
            self.state = DutyState::Unpaid;
            self.next_at = now.plus_ms(RETRY_MAX_MS);
        }
        false
    }

    /// Returns the time of the next attempt, if there is one.
    pub(super) fn next_at(&self) -> Option<TimeMs> {
        self.is_open().then_some(self.next_at)
    }

    const fn is_open(&self) -> bool {
        matches!(self.state, DutyState::Pending | DutyState::Unpaid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: TimeMs = TimeMs(1_000_000);

    #[test]
    fn retries_back_off_and_are_capped() {
        let mut progress = RetryState::waiting(NOW);
        assert!(
            !progress.begin_attempt_if_due(TimeMs(NOW.0 - 1), || true),
            "not due yet"
        );
        let mut pauses = Vec::new();
        for _ in 0..TRIES_MAX {
            let at = progress.next_at().unwrap();
            assert!(progress.begin_attempt_if_due(at, || true));
            assert!(
                !progress.begin_attempt_if_due(at.plus_ms(1), || true),
                "one attempt per backoff interval"
            );
            pauses.push(progress.next_at().unwrap().since_ms(at));
        }
        assert_eq!(
            pauses[..6],
            [30_000, 60_000, 120_000, 240_000, 480_000, 600_000]
        );
        assert!(!progress.begin_attempt_if_due(NOW.plus_ms(u64::MAX / 2), || true));
        assert_eq!(
            (progress.state, progress.next_at()),
            (DutyState::Abandoned, None)
        );
    }

    #[test]
    fn attempts_pause_until_funds_arrive() {
        let mut progress = RetryState::waiting(NOW);
        assert!(!progress.begin_attempt_if_due(NOW, || false));
        let later = NOW.plus_ms(RETRY_MAX_MS);
        assert_eq!(
            (progress.state, progress.tries, progress.next_at()),
            (DutyState::Unpaid, 0, Some(later))
        );
        assert!(
            !progress.begin_attempt_if_due(later.plus_ms(0), || false)
                && progress.begin_attempt_if_due(later.plus_ms(RETRY_MAX_MS), || true)
        );
        assert_eq!((progress.state, progress.tries), (DutyState::Pending, 1));
        progress.done();
        assert!(
            progress.next_at().is_none()
                && !progress.begin_attempt_if_due(TimeMs(u64::MAX), || true)
        );
    }
}
