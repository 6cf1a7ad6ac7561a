//! Jitter for release acknowledgements. Each host sends them in a few batches after the target
//! time, with a host-specific delay.
//!
//! At the target time, thousands of agents release their results on the same machines and links.
//! Any other work would make some of them late. Delaying an acknowledgement is safe, because it
//! contains the release time.

use mesh30k_ledger::types::NodeId;

/// Minimum delay of the first batch after the target time. This interval is reserved for releases.
const FIRST_US: i64 = 30_000;
/// Maximum jitter added to a host's first batch.
const SPREAD_US: u64 = 250_000;
/// Gap between the send times of hosts with consecutive ids. A small mesh has only low ids, so it
/// uses only the start of [`SPREAD_US`] and reports sooner.
const HOST_GAP_US: u64 = 2_500;
/// Interval between later batches.
const STEP_US: i64 = 40_000;

/// Returns when to send an answer: the time of the host's first batch at or after `ready_us`.
pub(super) fn leaves_us(target_us: i64, host: NodeId, ready_us: i64) -> i64 {
    let offset = host
        .0
        .wrapping_mul(HOST_GAP_US)
        .checked_rem(SPREAD_US)
        .unwrap_or(0);
    let first_us = target_us
        .saturating_add(FIRST_US)
        .saturating_add(i64::try_from(offset).unwrap_or(0));
    let over_us = ready_us.saturating_sub(first_us).max(0);
    let steps = over_us
        .saturating_add(STEP_US - 1)
        .checked_div(STEP_US)
        .unwrap_or(0);
    first_us
        .saturating_add(steps.saturating_mul(STEP_US))
        .max(ready_us)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const T: i64 = 1_000_000;

    #[test]
    fn ack_delay_is_nonnegative_and_bounded() {
        for ready_us in (T - 5_000_000..T + 5_000_000).step_by(7_919) {
            let at_us = leaves_us(T, NodeId(5), ready_us);
            assert!(at_us >= ready_us.max(T + FIRST_US));
            assert!(at_us <= ready_us.max(T + FIRST_US + SPREAD_US as i64) + STEP_US);
        }
    }

    #[test]
    fn small_mesh_acknowledges_within_50_ms() {
        assert!((1..=8).all(|host| leaves_us(T, NodeId(host), T) <= T + 50_000));
    }

    #[test]
    fn hosts_spread_acks_after_target() {
        let firsts: BTreeSet<i64> = (1..=200)
            .map(|host| leaves_us(T, NodeId(host), T) / 10_000)
            .collect();
        assert!(
            firsts.len() >= 24,
            "only {} of 25 slots of 10 ms are used",
            firsts.len()
        );
    }
}
