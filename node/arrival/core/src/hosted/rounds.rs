//! Timer coalescing: each host processes non-urgent work in periodic rounds, at a host-specific
//! offset.
//!
//! The host then wakes once for many agents and sends their answers together.

use mesh30k_ledger::types::NodeId;
use mesh30k_types::time::next_multiple;

use super::noise::noise;
use crate::event::ARMED_ROUND_US;

const ROUND_US: i64 = ARMED_ROUND_US;
/// The last round ends this long before the agent's release time. The remaining time is reserved
/// for releases.
const AHEAD_US: i64 = 20_000;

/// Rounds `at_us` up to the next processing round of `host`.
///
/// Returns `None` if that round is too close to `hold_us`, the agent's release time. The step must
/// then run without delay.
pub(super) fn round_us(host: NodeId, at_us: i64, hold_us: i64) -> Option<i64> {
    let phase_us = i64::try_from(noise(1, host.0, 0, 0) >> 32)
        .unwrap_or(0)
        .checked_rem(ROUND_US)
        .unwrap_or(0);
    let round_us = next_multiple(at_us.saturating_sub(phase_us), ROUND_US).saturating_add(phase_us);
    (round_us <= hold_us.saturating_sub(AHEAD_US)).then_some(round_us)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const T: i64 = 1_000_000;

    #[test]
    fn round_is_timely_and_avoids_release_time() {
        for at_us in (T - 3_000_000..T + 100_000).step_by(777) {
            match round_us(NodeId(7), at_us, T) {
                Some(round_us) => assert!(
                    (at_us..at_us + ROUND_US).contains(&round_us) && round_us <= T - AHEAD_US
                ),
                None => assert!(at_us > T - AHEAD_US - ROUND_US),
            }
        }
    }

    #[test]
    fn host_rounds_are_staggered() {
        let rounds = (1..=100).filter_map(|host| round_us(NodeId(host), 0, T));
        let milliseconds: BTreeSet<i64> = rounds.map(|round_us| round_us / 1_000).collect();
        assert!(milliseconds.len() > 30, "only {} of 40", milliseconds.len());
    }
}
