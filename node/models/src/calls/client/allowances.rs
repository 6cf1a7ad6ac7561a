//! Rate limit on payments for tokens that a host claims but this node has not counted.
//!
//! A host charges for an answer when it sends it. If this node restarts or the response is lost,
//! only the host knows of the charge, and it starts no new answer until that is paid. This can
//! happen several times in a row.

use std::collections::BTreeMap;
use std::mem::take;

use mesh30k_ledger::types::{NodeId, TimeMs};

/// Number of uncounted tokens that one host can claim per interval.
const ALLOWANCE_TOKENS: u64 = 1_024;
const INTERVAL_MS: u64 = 600_000;
/// A payment uses at least this much of the allowance, which limits the fees that a host can cause.
const PAYMENT_TOKENS_MIN: u64 = 64;

/// The allowances of the hosts that have demanded a payment in their current interval.
#[derive(Default)]
pub(super) struct Allowances(BTreeMap<NodeId, Allowance>);

/// What is left of an allowance.
pub(super) struct Allowance {
    /// The start of the interval.
    since: TimeMs,
    pub(super) tokens: u64,
}

impl Allowances {
    /// Reserves the host's whole remaining allowance, so that concurrent payments to it cannot
    /// exceed the limit.
    pub(super) fn reserve(&mut self, host: NodeId, now: TimeMs) -> Allowance {
        self.0
            .retain(|_, left| now.since_ms(left.since) < INTERVAL_MS);
        let left = self.0.entry(host).or_insert(Allowance {
            since: now,
            tokens: ALLOWANCE_TOKENS,
        });
        Allowance {
            since: left.since,
            tokens: take(&mut left.tokens),
        }
    }

    /// Gives back the part of a reservation that the host has not billed.
    pub(super) fn settle(&mut self, host: NodeId, reserved: &Allowance, billed_tokens: u64) {
        let used = if billed_tokens == 0 {
            0
        } else {
            billed_tokens.max(PAYMENT_TOKENS_MIN)
        };
        if let Some(left) = self
            .0
            .get_mut(&host)
            .filter(|left| left.since == reserved.since)
        {
            left.tokens = left
                .tokens
                .saturating_add(reserved.tokens.saturating_sub(used));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: NodeId = NodeId(2);

    /// Returns how many of the claimed tokens are paid.
    fn demand(allowances: &mut Allowances, claimed: u64, now_ms: u64) -> u64 {
        let reserved = allowances.reserve(HOST, TimeMs(0).plus_ms(now_ms));
        let billed = claimed.min(reserved.tokens);
        allowances.settle(HOST, &reserved, billed);
        billed
    }

    #[test]
    fn second_lost_answer_is_paid_too() {
        let mut allowances = Allowances::default();
        assert_eq!(demand(&mut allowances, 4, 0), 4);
        // The host demands a payment that is already on its way, and then bills nothing.
        assert_eq!(demand(&mut allowances, 0, 1_000), 0);
        assert_eq!(demand(&mut allowances, 4, 30_000), 4);
    }

    #[test]
    fn host_cannot_exceed_the_tokens_or_the_payments_of_an_interval() {
        for (claimed, total) in [(1, 16), (300, 1_024), (5_000, 1_024)] {
            let mut allowances = Allowances::default();
            let paid: u64 = (0..100)
                .map(|now_ms| demand(&mut allowances, claimed, now_ms))
                .sum();
            assert_eq!(paid, total);
            assert_eq!(
                demand(&mut allowances, 5_000, INTERVAL_MS),
                ALLOWANCE_TOKENS
            );
        }
    }

    #[test]
    fn reservation_is_exclusive_and_ends_with_its_interval() {
        let mut allowances = Allowances::default();
        let slow = allowances.reserve(HOST, TimeMs(0));
        assert_eq!(demand(&mut allowances, 4, 1), 0);
        assert_eq!(
            demand(&mut allowances, 5_000, INTERVAL_MS),
            ALLOWANCE_TOKENS
        );
        allowances.settle(HOST, &slow, 0);
        assert_eq!(demand(&mut allowances, 4, INTERVAL_MS), 0);
    }
}
