//! Block time: which timestamps a leader proposes, and which a follower accepts.
//!
//! On a public network, block time only increases, so a block from the future must never be ordered. In a private mesh,
//! the next block can go back. A follower there still refuses a time that contradicts its clock, but gives in if the
//! chain would otherwise halt.

use mesh30k_ledger::types::{Height, NetworkKind, NodeId, TimeMs};

/// Default limit on the time between two blocks of a public network: a week.
pub(crate) const BLOCK_GAP_DEFAULT_MS: u64 = 604_800_000;
/// The leader of a private mesh rewinds block time if it is further ahead of its clock than this.
const REWIND_MIN_MS: u64 = MAX_ORDER_AHEAD_MS / 2;
/// Time for which a follower in a private mesh refuses entries while no block becomes final. It covers several
/// elections. The refused leader may be the only one that can win them, because it has the longest log.
const REFUSAL_MAX_MS: u64 = 15_000;

/// Maximum time by which a leader's block timestamp may be ahead of this validator's clock, in ms.
///
/// On a public network, the limit is measured from the last final block if that is later. A validator
/// rejects a leader that exceeds the limit. The value is twice the idle block interval, so each new block stays within
/// the limit even if the local clock is slow.
///
/// There, a vote also waits until the clock is close to the block's timestamp. The delay is at most this value minus
/// [`MAX_AHEAD_MS`](mesh30k_consensus::finality::chain::MAX_AHEAD_MS).
pub const MAX_ORDER_AHEAD_MS: u64 = 10_000;

/// Returns the latest acceptable block timestamp, given the local time and the timestamp of the last final block.
///
/// Every block that is known to be certified is within the limit. Blocks that are only executed do not raise it, or a
/// leader could advance the limit with each block.
pub(crate) fn latest_block_time(now: TimeMs, last_final: TimeMs) -> TimeMs {
    now.max(last_final).plus_ms(MAX_ORDER_AHEAD_MS)
}

/// Error returned when a block's timestamp is more than [`MAX_ORDER_AHEAD_MS`] from this validator's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "block {height} from validator {proposer} has timestamp {time:#}, more than {MAX_ORDER_AHEAD_MS} ms from this \
     validator's clock; check the clock of validator {proposer}"
)]
pub struct WrongBlockTime {
    pub(crate) height: Height,
    pub(crate) proposer: NodeId,
    pub(crate) time: TimeMs,
}

/// Returns the timestamp of a new block. `increasing` is the one that would follow its parent's.
pub(crate) fn proposed_time(kind: NetworkKind, now: TimeMs, increasing: TimeMs) -> TimeMs {
    if kind.is_private() && increasing.since_ms(now) > REWIND_MIN_MS { now } else { increasing }
}

/// Returns whether a leader may follow the block `tip` at `now`.
///
/// Followers cannot detect a wrong clock that they share, and a public network cannot take a block back. So its leader
/// distrusts a clock that is more than `gap_max_ms` past the last block. The first block may be long after the genesis.
pub(crate) fn trusts_clock(kind: NetworkKind, now: TimeMs, tip: (Height, TimeMs), gap_max_ms: u64) -> bool {
    let (height, time) = tip;
    kind.is_private() || height == Height(0) || now.since_ms(time) <= gap_max_ms
}

/// A follower's check of the timestamps in Raft entries.
#[derive(Debug)]
pub(crate) struct TimeGate {
    kind: NetworkKind,
    final_height: Height,
    final_time: TimeMs,
    /// The time of the first refusal since the last final block.
    refusing_since: Option<TimeMs>,
}

impl TimeGate {
    pub(crate) const fn new(kind: NetworkKind, final_height: Height, final_time: TimeMs) -> Self {
        Self { kind, final_height, final_time, refusing_since: None }
    }

    pub(crate) const fn on_final(&mut self, height: Height, time: TimeMs) {
        *self = Self::new(self.kind, height, time);
    }

    /// Returns whether to accept a block with this height and time into the log.
    pub(crate) fn admits(&mut self, now: TimeMs, height: Height, time: TimeMs) -> bool {
        if !self.kind.is_private() {
            return time <= latest_block_time(now, self.final_time);
        }
        // A follower that has caught up from certificates still needs these entries, which it applies as no-ops.
        let is_decided = height <= self.final_height;
        let is_ahead = time.since_ms(now) > MAX_ORDER_AHEAD_MS;
        let is_false_rewind = time < self.final_time && now.since_ms(time) > MAX_ORDER_AHEAD_MS;
        if is_decided || !(is_ahead || is_false_rewind) {
            return true;
        }
        let since = *self.refusing_since.get_or_insert(now);
        now.0.abs_diff(since.0) >= REFUSAL_MAX_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAST: TimeMs = TimeMs(1_000_000);
    const NOW: TimeMs = TimeMs(2_000_000);
    const FUTURE: TimeMs = TimeMs(3_000_000);

    #[test]
    fn private_follower_refuses_a_wrong_time_until_the_chain_would_halt() {
        let later = NOW.plus_ms(REFUSAL_MAX_MS);
        for wrong in [PAST, FUTURE] {
            let mut gate = TimeGate::new(NetworkKind::Private, Height(7), NOW);
            assert!(gate.admits(NOW, Height(7), wrong));
            assert!(!gate.admits(NOW, Height(8), wrong));
            assert!(gate.admits(later, Height(8), wrong));
            gate.on_final(Height(8), later);
            assert!(!gate.admits(later, Height(9), wrong));
        }
    }

    #[test]
    fn public_network_neither_rewinds_nor_gives_in() {
        assert_eq!(proposed_time(NetworkKind::Private, NOW, FUTURE), NOW);
        assert_eq!(proposed_time(NetworkKind::Public, NOW, FUTURE), FUTURE);
        let mut gate = TimeGate::new(NetworkKind::Public, Height(7), NOW);
        assert!(!gate.admits(NOW, Height(8), FUTURE));
        assert!(!gate.admits(NOW.plus_ms(REFUSAL_MAX_MS), Height(8), FUTURE));
    }

    #[test]
    fn only_a_running_public_network_limits_the_gap() {
        let trusts = |kind, height, gap_max_ms| trusts_clock(kind, NOW, (Height(height), PAST), gap_max_ms);
        assert!(!trusts(NetworkKind::Public, 7, 1));
        assert!(trusts(NetworkKind::Public, 7, NOW.since_ms(PAST)));
        assert!(trusts(NetworkKind::Public, 0, 1));
        assert!(trusts(NetworkKind::Private, 7, 1));
    }
}
