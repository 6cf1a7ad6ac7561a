//! Liveness tracking for agentless voters in this node's sectors.
//!
//! A voter without agents sends no heartbeats. It counts as alive while this node can connect to
//! it.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{NodeId, TimeMs};

/// Delay before this node dials a disconnected voter. Raft followers do not normally connect to
/// each other, so a missing connection does not imply a failure.
const DIAL_AFTER_MS: u64 = 600_000;
/// Time after which a disconnected voter counts as absent (six hours, as for voters with agents).
const AWAY_AFTER_MS: u64 = 6 * 3_600_000;

/// Maps each disconnected voter to the time at which it was first seen disconnected.
#[derive(Debug, Default)]
pub(super) struct Absences(BTreeMap<NodeId, TimeMs>);

impl Absences {
    /// Records the voters that are currently disconnected, and returns those to dial.
    pub(super) fn note(
        &mut self,
        now: TimeMs,
        missing: impl IntoIterator<Item = NodeId>,
    ) -> Vec<NodeId> {
        self.0 = missing
            .into_iter()
            .map(|node| (node, self.0.get(&node).copied().unwrap_or(now)))
            .collect();
        self.0
            .iter()
            .filter(|(_, since)| now.since_ms(**since) >= DIAL_AFTER_MS)
            .map(|(node, _)| *node)
            .collect()
    }

    pub(super) fn is_away(&self, now: TimeMs, node: NodeId) -> bool {
        self.0
            .get(&node)
            .is_some_and(|since| now.since_ms(*since) >= AWAY_AFTER_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voter_is_away_after_six_hours_unreachable() {
        let mut absences = Absences::default();
        let gone = NodeId(1);
        let idle = NodeId(2);
        assert!(absences.note(TimeMs(0), [gone, idle]).is_empty());
        assert_eq!(
            absences.note(TimeMs(DIAL_AFTER_MS), [gone, idle]),
            [gone, idle]
        );
        absences.note(TimeMs(DIAL_AFTER_MS + 1), [gone]);
        assert!(!absences.is_away(TimeMs(AWAY_AFTER_MS - 1), gone));
        let now = TimeMs(AWAY_AFTER_MS);
        absences.note(now, [gone, idle]);
        assert!(absences.is_away(now, gone) && !absences.is_away(now, idle));
    }
}
