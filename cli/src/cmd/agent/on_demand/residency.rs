//! Decides when a model is loaded and unloaded. All times come from a monotonic clock.

use std::time::Duration;

use mesh30k_api::work::FailRequest;
use mesh30k_backoff::Backoff;
use mesh30k_ledger::types::TimeMs;

use super::super::attempt::retryable_failure;

/// After a failed load, requests fail at once for this long.
const LOAD_BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(300));

/// The requests for one model, and its server `T` while it is loaded.
pub(super) struct Residency<T> {
    /// Number of requests that use the model or wait for it.
    users: u32,
    used_at: TimeMs,
    /// Another model waits for this one's memory.
    is_evicted: bool,
    failures: u32,
    phase: Phase<T>,
}

enum Phase<T> {
    /// This includes the time in which the model loads.
    Unloaded,
    Loaded(T),
    Failed {
        reason: String,
        until: TimeMs,
    },
}

impl<T: Clone> Residency<T> {
    pub(super) const fn new() -> Self {
        Self { users: 0, used_at: TimeMs(0), is_evicted: false, failures: 0, phase: Phase::Unloaded }
    }

    pub(super) const fn enter(&mut self) {
        self.users += 1;
        self.is_evicted = false;
    }

    pub(super) const fn leave(&mut self, now: TimeMs) {
        self.users -= 1;
        self.used_at = now;
    }

    /// Returns what a request gets, or `None` while it must wait for a load.
    pub(super) fn outcome(&self, now: TimeMs) -> Option<Result<T, FailRequest>> {
        match &self.phase {
            Phase::Loaded(server) => Some(Ok(server.clone())),
            Phase::Failed { reason, until } if now < *until => Some(Err(retryable_failure(reason.as_str()))),
            Phase::Failed { .. } | Phase::Unloaded => None,
        }
    }

    pub(super) fn wants_load(&self, now: TimeMs) -> bool {
        self.users > 0 && self.outcome(now).is_none()
    }

    pub(super) fn on_loaded(&mut self, server: T, now: TimeMs) {
        self.phase = Phase::Loaded(server);
        self.failures = 0;
        self.used_at = now;
    }

    pub(super) fn on_failed(&mut self, reason: String, now: TimeMs) {
        self.phase = Phase::Failed { reason, until: now.plus_ms(LOAD_BACKOFF.delay_ms(self.failures)) };
        self.failures = self.failures.saturating_add(1);
    }

    /// Like [`Self::on_failed`], but the backoff does not grow, because room can become free at any time.
    pub(super) fn on_no_room(&mut self, reason: String, now: TimeMs) {
        self.phase = Phase::Failed { reason, until: now.plus_ms(LOAD_BACKOFF.delay_ms(0)) };
    }

    pub(super) fn on_crashed(&mut self) {
        self.phase = Phase::Unloaded;
    }

    /// Stops giving the server to requests if it is evicted, or has been idle for `idle_ms`. Returns whether it did.
    pub(super) fn unload_if_idle(&mut self, idle_ms: u64, now: TimeMs) -> bool {
        let is_due = self.idle_since().is_some_and(|since| self.is_evicted || now.since_ms(since) >= idle_ms);
        if is_due {
            self.phase = Phase::Unloaded;
        }
        is_due
    }

    /// Returns when the last request ended, if the model is loaded and unused.
    pub(super) fn idle_since(&self) -> Option<TimeMs> {
        (self.users == 0 && matches!(self.phase, Phase::Loaded(_))).then_some(self.used_at)
    }

    /// Asks an idle model to unload.
    pub(super) fn evict(&mut self) {
        self.is_evicted = self.idle_since().is_some();
    }

    /// Returns whether an eviction has begun, and its memory is not free yet.
    pub(super) const fn is_evicted(&self) -> bool {
        self.is_evicted
    }

    pub(super) const fn on_released(&mut self) {
        self.is_evicted = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_requests_share_one_load_and_keep_the_model_loaded() {
        let mut model = Residency::new();
        assert!(!model.wants_load(TimeMs(0)));
        for _ in 0..50 {
            model.enter();
        }
        assert!(model.wants_load(TimeMs(0)));
        model.on_loaded("server", TimeMs(1));
        assert!(!model.wants_load(TimeMs(1)) && matches!(model.outcome(TimeMs(1)), Some(Ok("server"))));
        model.evict();
        assert!(!model.unload_if_idle(0, TimeMs(9_000)));
        for _ in 0..50 {
            model.leave(TimeMs(10_000));
        }
        assert!(!model.unload_if_idle(1_000, TimeMs(10_999)));
        assert!(model.unload_if_idle(1_000, TimeMs(11_000)) && !model.wants_load(TimeMs(11_000)));
    }

    #[test]
    fn failed_load_is_reported_and_repeated_with_backoff() {
        let mut model = Residency::<()>::new();
        model.enter();
        for (failed_ms, retry_ms) in [(0, 5_000), (5_000, 15_000)] {
            model.on_failed("damaged".to_owned(), TimeMs(failed_ms));
            assert!(matches!(model.outcome(TimeMs(retry_ms - 1)), Some(Err(it)) if it.retry && it.reason == "damaged"));
            assert!(!model.wants_load(TimeMs(retry_ms - 1)) && model.wants_load(TimeMs(retry_ms)));
        }
        model.on_no_room("busy".to_owned(), TimeMs(15_000));
        assert!(!model.wants_load(TimeMs(19_999)) && model.wants_load(TimeMs(20_000)));
    }
}
