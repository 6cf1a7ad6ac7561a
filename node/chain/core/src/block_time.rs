//! Block time: which timestamps a leader proposes, and which a follower accepts.
//!
//! Block time is the leader's clock, and each follower checks it against its own. A quorum's clocks
//! therefore certify the time of a final block. It jumps forward after an outage, and goes back
//! when wrong clocks have been corrected.

use std::collections::BTreeMap;

use mesh30k_consensus::finality::chain::MAX_AHEAD_MS;
use mesh30k_ledger::execute::REWIND_MIN_MS;
use mesh30k_ledger::types::{Height, NodeId, TimeMs};

/// Minimum time for which a follower keeps refusing wrongly timed entries while no block becomes
/// final. Long enough for several elections.
const REFUSAL_MIN_MS: u64 = 15_000;
/// Two refused timestamps that differ by at most this much count as the same clock error. Long
/// enough for a full pipeline of idle blocks.
const SAME_ERROR_MS: u64 = 60_000;

/// How long a complaint remains evidence that its sender's clock agrees with this validator's. Long
/// enough for two leaders to be suspended.
const WITNESS_MS: u64 = 60_000;

/// Maximum time by which a leader's block timestamp may be ahead of this validator's clock, in ms.
///
/// The limit is measured from the last final block if that is later. A validator rejects a leader
/// that exceeds the limit. The value is twice the idle block interval, so each new block stays
/// within the limit even if the local clock is slow.
///
/// On a public network, a vote also waits until the clock is close to the block's timestamp. The
/// delay is at most this value minus [`MAX_AHEAD_MS`].
pub const MAX_ORDER_AHEAD_MS: u64 = 10_000;

/// Returns the latest acceptable block timestamp, given the local time and the timestamp of the
/// last final block.
///
/// Every block that is known to be certified is within the limit. Blocks that are only executed do
/// not raise it, or a leader could advance the limit with each block.
pub(crate) fn latest_block_time(now: TimeMs, last_final: TimeMs) -> TimeMs {
    now.max(last_final).plus_ms(MAX_ORDER_AHEAD_MS)
}

/// Error returned when a block's timestamp is more than [`MAX_ORDER_AHEAD_MS`] from this
/// validator's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "block {height} from validator {proposer} has timestamp {time:#}, more than \
     {MAX_ORDER_AHEAD_MS} ms from this validator's clock; check the clock of validator {proposer}"
)]
pub struct WrongBlockTime {
    pub(crate) height: Height,
    pub(crate) proposer: NodeId,
    pub(crate) time: TimeMs,
}

/// Returns the timestamp of a new block: normally `increasing`, which is later than the parent's.
/// If that is more than [`REWIND_MIN_MS`] in the future, returns `now` to rewind block time.
pub(crate) fn proposed_time(now: TimeMs, increasing: TimeMs) -> TimeMs {
    if increasing.since_ms(now) > REWIND_MIN_MS {
        now
    } else {
        increasing
    }
}

/// The validators whose clocks confirm that block time is in the future.
///
/// A leader rewinds block time only if a quorum's clocks agree with its own. Followers refuse an
/// unjustified rewind, and a refused block in the leader's log can halt a chain that has lost
/// another validator. The leader learns the followers' clocks from their complaints about future
/// timestamps.
#[derive(Debug, Default)]
pub(crate) struct RewindWitnesses(BTreeMap<NodeId, TimeMs>);

impl RewindWitnesses {
    /// Records that the clock of validator `node` reads `clock`, while the last executed block has
    /// the time `tip`.
    pub(crate) fn on_clock(&mut self, now: TimeMs, tip: TimeMs, node: NodeId, clock: TimeMs) {
        if tip.since_ms(now) >= REWIND_MIN_MS && clock.0.abs_diff(now.0) <= MAX_ORDER_AHEAD_MS {
            self.0.insert(node, now);
        }
    }

    /// Returns the number of validators that agree, including `me`.
    pub(crate) fn count(&self, now: TimeMs, me: NodeId) -> usize {
        let is_recent = |at: TimeMs| at <= now && now.since_ms(at) <= WITNESS_MS;
        1 + self
            .0
            .iter()
            .filter(|(node, at)| **node != me && is_recent(**at))
            .count()
    }
}

/// Returns whether a block rewinds block time from `before` to `time` without bringing it closer to
/// the local clock.
fn is_false_rewind(now: TimeMs, before: TimeMs, time: TimeMs) -> bool {
    time < before && now.since_ms(time) > before.since_ms(now)
}

/// Returns by how much a block's time is further from the local clock than an honest leader would
/// have set it, in ms.
pub(crate) fn misdated_ms(now: TimeMs, parent: TimeMs, time: TimeMs) -> u64 {
    if is_false_rewind(now, parent, time) {
        return parent.since_ms(time);
    }
    // An honest leader must use a later time than its parent, even if the parent is slightly ahead.
    // If the parent is far ahead, the leader should rewind, so the allowance is capped.
    let earliest_allowed = parent
        .plus_ms(1)
        .min(now.plus_ms(REWIND_MIN_MS + MAX_ORDER_AHEAD_MS));
    time.since_ms(now.plus_ms(MAX_AHEAD_MS).max(earliest_allowed))
}

/// A follower's check of the timestamps in Raft entries.
///
/// A refused leader may have the longest log, so that no other can win an election. The follower
/// therefore gives in once the chain has halted and more leaders have sent that time than may be
/// Byzantine. An honest validator has then accepted the block by its own clock.
#[derive(Debug)]
pub(crate) struct TimeGate {
    /// Number of validators that may be Byzantine.
    faulty_max: usize,
    final_height: Height,
    final_time: TimeMs,
    /// The time of the first refusal since the last final block.
    refusing_since: Option<TimeMs>,
    /// The timestamp that was last refused from each leader since the last final block.
    refused: BTreeMap<NodeId, TimeMs>,
}

impl TimeGate {
    pub(crate) const fn new(faulty_max: usize, final_height: Height, final_time: TimeMs) -> Self {
        Self {
            faulty_max,
            final_height,
            final_time,
            refusing_since: None,
            refused: BTreeMap::new(),
        }
    }

    pub(crate) fn on_final(&mut self, height: Height, time: TimeMs) {
        *self = Self::new(self.faulty_max, height, time);
    }

    /// Returns whether to accept a block with this height and time. `leader` is its sender, if it
    /// comes from Raft.
    pub(crate) fn admits(
        &mut self,
        now: TimeMs,
        leader: Option<NodeId>,
        height: Height,
        time: TimeMs,
    ) -> bool {
        let since = self.refusing_since.map_or(now, |since| since.min(now));
        let refusing_ms = now.since_ms(since);

        // A follower that has caught up from certificates still needs these entries, which it
        // applies as no-ops.
        let is_decided = height <= self.final_height;
        // Real time has passed since the last final block, so raise the limit by the time spent
        // refusing.
        let is_ahead = time > latest_block_time(now, self.final_time.plus_ms(refusing_ms));
        if is_decided || !(is_ahead || is_false_rewind(now, self.final_time, time)) {
            return true;
        }

        // Refuse, until more leaders than may be Byzantine have sent about the same time.
        self.refusing_since = Some(since);
        self.refused.extend(leader.map(|leader| (leader, time)));
        let senders = self
            .refused
            .values()
            .filter(|sent| sent.0.abs_diff(time.0) <= SAME_ERROR_MS)
            .count();
        refusing_ms >= REFUSAL_MIN_MS && senders > self.faulty_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAST: TimeMs = TimeMs(1_000_000);
    const NOW: TimeMs = TimeMs(2_000_000);
    const FUTURE: TimeMs = TimeMs(3_000_000);
    const LEADER: Option<NodeId> = Some(NodeId(1));
    const OTHER: Option<NodeId> = Some(NodeId(2));

    #[test]
    fn follower_refuses_a_wrong_time_until_the_chain_would_halt() {
        let later = NOW.plus_ms(REFUSAL_MIN_MS);
        for wrong in [PAST, FUTURE] {
            let mut gate = TimeGate::new(0, Height(7), NOW);
            assert!(gate.admits(NOW, LEADER, Height(7), wrong));
            assert!(!gate.admits(NOW, LEADER, Height(8), wrong));
            assert!(gate.admits(later, LEADER, Height(8), wrong));
            gate.on_final(Height(8), later);
            assert!(!gate.admits(later, LEADER, Height(9), wrong));
        }
    }

    #[test]
    fn byzantine_leader_alone_cannot_set_the_time() {
        let later = NOW.plus_ms(10 * REFUSAL_MIN_MS);
        for (wrong, unrelated) in [(PAST, FUTURE), (FUTURE, PAST)] {
            let mut gate = TimeGate::new(1, Height(7), NOW);
            assert!(!gate.admits(NOW, LEADER, Height(8), wrong));
            assert!(!gate.admits(later, LEADER, Height(8), wrong));
            assert!(!gate.admits(later, None, Height(8), wrong));
            assert!(!gate.admits(later, OTHER, Height(8), unrelated));
            assert!(gate.admits(later, OTHER, Height(8), wrong));
        }
    }

    #[test]
    fn time_goes_back_only_towards_the_followers_clock() {
        assert_eq!(proposed_time(NOW, FUTURE), NOW);
        let mut gate = TimeGate::new(1, Height(7), FUTURE);
        assert!(gate.admits(NOW, LEADER, Height(8), NOW));
        assert!(!gate.admits(NOW, LEADER, Height(8), TimeMs(0)));
    }

    #[test]
    fn only_recent_and_agreeing_clocks_support_a_rewind() {
        let me = NodeId(1);
        let mut witnesses = RewindWitnesses::default();
        witnesses.on_clock(NOW, FUTURE, me, NOW);
        witnesses.on_clock(NOW, FUTURE, NodeId(2), NOW);
        witnesses.on_clock(NOW, FUTURE, NodeId(3), FUTURE);
        witnesses.on_clock(NOW, NOW, NodeId(4), NOW);
        assert_eq!(
            [PAST, NOW, FUTURE].map(|now| witnesses.count(now, me)),
            [1, 2, 1]
        );
    }

    #[test]
    fn leader_is_blamed_for_staying_ahead_and_for_a_false_rewind() {
        let slightly_ahead = NOW.plus_ms(REWIND_MIN_MS - 1);
        for parent in [PAST, NOW, slightly_ahead, FUTURE] {
            assert_eq!(
                misdated_ms(NOW, parent, proposed_time(NOW, NOW.max(parent.plus_ms(1)))),
                0
            );
        }
        assert!(misdated_ms(NOW, FUTURE, FUTURE.plus_ms(1)) > SAME_ERROR_MS);
        assert!(misdated_ms(NOW, NOW, PAST) > SAME_ERROR_MS);
    }
}
