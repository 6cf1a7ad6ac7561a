//! Decides when a model is loaded and unloaded, and which model is evicted. All times come from a
//! monotonic clock.
//!
//! ```text
//! Unloaded --> Loaded --> Draining --> Unloaded
//!     |           `------ crash ---------^
//!     `------> Failed --> Loaded or Failed, for a request after the backoff
//! ```

use std::time::Duration;

use mesh30k_backoff::Backoff;
use mesh30k_ledger::types::TimeMs;
use mesh30k_types::failure::Failure;

/// After a failed load, requests fail at once for this long.
const LOAD_BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(300));
/// A busy model's time slice is this multiple of its load time, within the limits below. Two models
/// that alternate then spend at most a third of their time loading.
const TURN_PER_LOAD: u64 = 2;
const TURN_MS_MIN: u64 = 500;
const TURN_MS_MAX: u64 = 60_000;
/// A shorter pause between two requests does not make a model idle.
const PAUSE_MS: u64 = 100;

/// The requests for one model, and its server `S` while it takes requests.
pub(super) struct Residency<S> {
    /// Number of requests that use the server or wait for it.
    users: u32,
    /// Number of requests that are running on the server.
    running: u32,
    used_at: TimeMs,
    failures: u32,
    phase: Phase<S>,
}

enum Phase<S> {
    /// This includes the time in which the model waits for memory and loads.
    Unloaded,
    Loaded {
        server: S,
        turn_ends: TimeMs,
    },
    /// The server finishes its running requests. New ones wait for the next load.
    Draining,
    Failed {
        reason: Failure,
        until: TimeMs,
    },
}

/// How a model uses the memory that it holds. The smallest value is evicted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Usage {
    /// Its memory is about to be free.
    Stopping,
    Idle {
        since: TimeMs,
    },
    /// It is finishing its running requests, which may take long.
    Draining,
    Busy {
        turn_ends: TimeMs,
    },
}

impl<S: Clone> Residency<S> {
    pub(super) const fn new() -> Self {
        Self {
            users: 0,
            running: 0,
            used_at: TimeMs(0),
            failures: 0,
            phase: Phase::Unloaded,
        }
    }

    /// Counts a request until [`Self::leave`].
    pub(super) const fn enter(&mut self) {
        self.users += 1;
    }

    pub(super) const fn leave(&mut self, now: TimeMs) {
        self.users -= 1;
        self.used_at = now;
    }

    /// Starts a request. Returns the server or the load's failure, or `None` while the request must
    /// wait. A request that gets the server must call [`Self::finish`].
    pub(super) fn start(&mut self, now: TimeMs) -> Option<Result<S, Failure>> {
        match &self.phase {
            Phase::Loaded { server, .. } => {
                self.running += 1;
                Some(Ok(server.clone()))
            }
            Phase::Failed { reason, until } if now < *until => Some(Err(reason.clone())),
            Phase::Failed { .. } | Phase::Unloaded | Phase::Draining => None,
        }
    }

    pub(super) const fn finish(&mut self) {
        self.running -= 1;
    }

    /// Returns the server, if it takes requests.
    pub(super) const fn server(&self) -> Option<&S> {
        match &self.phase {
            Phase::Loaded { server, .. } => Some(server),
            _ => None,
        }
    }

    pub(super) fn wants_load(&self, now: TimeMs) -> bool {
        match self.phase {
            Phase::Unloaded => self.users > 0,
            Phase::Failed { until, .. } => self.users > 0 && until <= now,
            Phase::Loaded { .. } | Phase::Draining => false,
        }
    }

    /// Returns how the model uses its memory, or `None` if it has no server.
    pub(super) fn usage(&self, now: TimeMs) -> Option<Usage> {
        match self.phase {
            Phase::Loaded { .. } if self.users == 0 && now.since_ms(self.used_at) >= PAUSE_MS => {
                Some(Usage::Idle {
                    since: self.used_at,
                })
            }
            Phase::Loaded { turn_ends, .. } => Some(Usage::Busy { turn_ends }),
            Phase::Draining if self.running == 0 => Some(Usage::Stopping),
            Phase::Draining => Some(Usage::Draining),
            Phase::Unloaded | Phase::Failed { .. } => None,
        }
    }

    /// Returns whether the server must stop now.
    pub(super) const fn is_drained(&self) -> bool {
        matches!(self.phase, Phase::Draining) && self.running == 0
    }

    /// Gives the waiting requests a server, whose start took `load_ms`.
    pub(super) fn on_loaded(&mut self, server: S, load_ms: u64, now: TimeMs) {
        let turn_ms = load_ms
            .saturating_mul(TURN_PER_LOAD)
            .clamp(TURN_MS_MIN, TURN_MS_MAX);
        self.phase = Phase::Loaded {
            server,
            turn_ends: now.plus_ms(turn_ms),
        };
        self.failures = 0;
        self.used_at = now;
    }

    /// Fails the waiting requests, and those that come during the backoff.
    pub(super) fn on_failed(&mut self, reason: Failure, now: TimeMs) {
        self.phase = Phase::Failed {
            reason,
            until: now.plus_ms(LOAD_BACKOFF.delay_ms(self.failures)),
        };
        self.failures = self.failures.saturating_add(1);
    }

    /// Like [`Self::on_failed`], but the backoff does not grow, because room can become free at any
    /// time.
    pub(super) fn on_no_room(&mut self, reason: Failure, now: TimeMs) {
        self.phase = Phase::Failed {
            reason,
            until: now.plus_ms(LOAD_BACKOFF.delay_ms(0)),
        };
    }

    /// Lets a loaded model finish its running requests, and take no others.
    pub(super) fn drain(&mut self) {
        if matches!(self.phase, Phase::Loaded { .. }) {
            self.phase = Phase::Draining;
        }
    }

    /// Drains the server and forgets its failures, after the model's file or options have changed.
    pub(super) fn on_changed(&mut self) {
        self.drain();
        self.forget_failures();
    }

    /// Lets the next request try a load at once.
    pub(super) fn forget_failures(&mut self) {
        self.failures = 0;
        if matches!(self.phase, Phase::Failed { .. }) {
            self.phase = Phase::Unloaded;
        }
    }

    /// The server is gone, and its memory is free.
    pub(super) fn on_stopped(&mut self) {
        self.phase = Phase::Unloaded;
    }
}

/// Chooses the next model to evict among those whose memory is awaited. They are evicted one at a
/// time, because one may be enough. Idle models go first, in LRU order, and then busy ones whose
/// time slice has ended.
pub(super) fn next_to_give_way<K: Ord>(
    awaited: impl Iterator<Item = (Usage, K)>,
    now: TimeMs,
) -> Option<K> {
    match awaited.min()? {
        (Usage::Stopping | Usage::Draining, _) => None,
        (Usage::Idle { .. }, model) => Some(model),
        (Usage::Busy { turn_ends }, model) => (turn_ends <= now).then_some(model),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn draining_model_finishes_its_requests_and_loads_again_for_the_waiting_ones() {
        let mut model = Residency::new();
        assert!(!model.wants_load(TimeMs(0)));
        model.enter();
        model.enter();
        assert!(model.wants_load(TimeMs(0)) && model.start(TimeMs(0)).is_none());
        model.on_loaded("server", 1_000, TimeMs(1_000));
        assert_eq!(model.start(TimeMs(1_000)), Some(Ok("server")));
        model.drain();
        assert!(
            model.start(TimeMs(2_000)).is_none()
                && !model.is_drained()
                && !model.wants_load(TimeMs(2_000))
        );
        model.finish();
        model.leave(TimeMs(3_000));
        assert!(model.is_drained());
        model.on_stopped();
        assert!(model.wants_load(TimeMs(3_000)));
    }

    #[test]
    fn failed_load_is_reported_and_repeated_with_backoff() {
        let mut model = Residency::<()>::new();
        model.enter();
        for (failed_ms, retry_ms) in [(0, 5_000), (5_000, 15_000)] {
            model.on_failed(Failure::failed("damaged"), TimeMs(failed_ms));
            assert_eq!(
                model.start(TimeMs(retry_ms - 1)),
                Some(Err(Failure::failed("damaged")))
            );
            assert!(!model.wants_load(TimeMs(retry_ms - 1)) && model.wants_load(TimeMs(retry_ms)));
        }
        model.on_no_room(Failure::busy("full"), TimeMs(15_000));
        assert!(!model.wants_load(TimeMs(19_999)) && model.wants_load(TimeMs(20_000)));
        model.on_changed();
        assert!(
            model.wants_load(TimeMs(15_000)),
            "the old file's failure blocks the new file"
        );
    }

    #[test]
    fn idle_models_give_way_first_and_one_at_a_time() {
        let next =
            |usages: &[Usage]| next_to_give_way(usages.iter().copied().zip(0..), TimeMs(100));
        let idle = |since| Usage::Idle {
            since: TimeMs(since),
        };
        let busy = |turn_ends| Usage::Busy {
            turn_ends: TimeMs(turn_ends),
        };
        assert_eq!(next(&[busy(1), idle(9), idle(5)]), Some(2));
        assert_eq!(next(&[busy(101), busy(100)]), Some(1));
        assert_eq!(next(&[busy(101)]), None);
        assert_eq!(next(&[idle(5), Usage::Stopping]), None);
        assert_eq!(next(&[busy(1), Usage::Draining]), None);
        assert_eq!(next(&[idle(5), Usage::Draining]), Some(0));
    }

    proptest! {
        /// Four clients never pause, and something waits for the memory from the first moment.
        #[test]
        fn busy_model_gets_a_turn_and_then_gives_way(load_ms in 0..100_000_u64, request_ms in 1..5_000_u64) {
            let mut model = Residency::new();
            let mut ends = Vec::new();
            for _ in 0..4 {
                model.enter();
            }
            model.on_loaded((), load_ms, TimeMs(0));
            let mut now = TimeMs(0);
            while !model.is_drained() {
                prop_assert!(now.0 <= 60_000 + request_ms + 100, "the waiter starves");
                if ends.len() < 4 && model.start(now).is_some() {
                    ends.push(now.plus_ms(request_ms));
                }
                if next_to_give_way(model.usage(now).map(|usage| (usage, ())).into_iter(), now).is_some() {
                    model.drain();
                }
                now = now.plus_ms(50);
                for _ in ends.extract_if(.., |end| *end <= now) {
                    model.finish();
                }
            }
            prop_assert!(now.0 >= (2 * load_ms).min(60_000), "the model spends its time on loading");
        }
    }
}
