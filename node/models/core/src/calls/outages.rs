//! Decides whether a model without a server may be restarting, so that its requests should wait.

use std::collections::BTreeMap;

use mesh30k_ledger::types::TimeMs;
use mesh30k_types::failure::FailureCode;

use super::ModelAddress;

/// A request waits at most this long for its model to return. It covers an agent's start and its
/// first heartbeats.
pub const RESTART_WAIT_MS: u64 = 20_000;
/// A model is expected back for this long after it was last served.
const RECENT_MS: u64 = 120_000;
/// An outage is forgotten after this time, because the model may have come back and failed again
/// without this node noticing.
const FORGET_MS: u64 = 3_600_000;
/// Maximum number of remembered models.
const MODELS_MAX: usize = 4_096;

#[derive(Clone, Copy, Debug)]
enum Sighting {
    ServedAt(TimeMs),
    ExpectedUntil(TimeMs),
}

/// What a requester last saw of each model. All times come from a monotonic clock.
#[derive(Debug, Default)]
pub struct Outages(BTreeMap<ModelAddress, Sighting>);

impl Outages {
    /// Records that the model has a server.
    pub fn on_served(&mut self, address: ModelAddress, now: TimeMs) {
        self.insert(address, Sighting::ServedAt(now));
    }

    /// Returns whether to wait for a model whose lookup or call has failed with `code`.
    ///
    /// A registered but absent agent gets one wait even if it has never served this node, because
    /// the start of its outage is unknown. Unknown names and refusals get no wait. The first call
    /// of an outage records its deadline.
    pub fn is_expected(&mut self, address: ModelAddress, code: FailureCode, now: TimeMs) -> bool {
        let mut until = match code {
            FailureCode::Absent => now.plus_ms(RESTART_WAIT_MS),
            FailureCode::NotFound => now,
            _ => return false,
        };
        match self.0.get(&address).copied() {
            Some(Sighting::ExpectedUntil(end)) if now.since_ms(end) < FORGET_MS => {
                return now < end;
            }
            Some(Sighting::ServedAt(served)) => until = until.max(served.plus_ms(RECENT_MS)),
            Some(Sighting::ExpectedUntil(_)) | None => {}
        }
        if now < until {
            self.insert(address, Sighting::ExpectedUntil(until));
        }
        now < until
    }

    fn insert(&mut self, address: ModelAddress, sighting: Sighting) {
        if self.0.len() >= MODELS_MAX && !self.0.contains_key(&address) {
            self.0.pop_first();
        }
        self.0.insert(address, sighting);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(name: &str) -> ModelAddress {
        name.parse().unwrap()
    }

    #[test]
    fn only_a_recent_model_that_is_not_refused_is_expected() {
        let mut outages = Outages::default();
        outages.on_served(address("m"), TimeMs(0));
        let mut is_expected = |name: &str, code: FailureCode, now_ms: u64| {
            outages.is_expected(address(name), code, TimeMs(now_ms))
        };
        assert!(!is_expected("typo", FailureCode::NotFound, 1));
        for refusal in [
            FailureCode::Frozen,
            FailureCode::Forbidden,
            FailureCode::Unavailable,
        ] {
            assert!(!is_expected("m", refusal, 1));
        }
        assert!(is_expected("m", FailureCode::NotFound, RECENT_MS - 1));
        assert!(!is_expected("m", FailureCode::NotFound, RECENT_MS));
    }

    #[test]
    fn offline_agent_gets_one_wait_for_each_outage() {
        let mut outages = Outages::default();
        for begun_ms in [0, 2 * RECENT_MS] {
            let mut is_expected = |after_ms: u64| {
                outages.is_expected(
                    address("m"),
                    FailureCode::Absent,
                    TimeMs(begun_ms + after_ms),
                )
            };
            assert!(is_expected(0) && is_expected(RESTART_WAIT_MS - 1));
            assert!(!is_expected(RESTART_WAIT_MS) && !is_expected(RECENT_MS - 1));
            outages.on_served(address("m"), TimeMs(begun_ms + RECENT_MS));
        }
    }
}
