//! Fellow voters without agents send no heartbeats: they are there while this node can connect to them.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{NodeId, TimeMs};

/// Two followers of a group need no connection; after so long without one it is tried whether there can be one.
const DIAL_AFTER_MS: u64 = 600_000;
/// Six hours, as for hosts.
const AWAY_AFTER_MS: u64 = 6 * 3_600_000;

/// Since when each of them has not been connected.
#[derive(Debug, Default)]
pub(super) struct Absences(BTreeMap<NodeId, TimeMs>);

impl Absences {
    /// Takes down who is not connected now; gives those to dial.
    pub(super) fn note(&mut self, now: TimeMs, missing: impl IntoIterator<Item = NodeId>) -> Vec<NodeId> {
        self.0 = missing.into_iter().map(|node| (node, self.0.get(&node).copied().unwrap_or(now))).collect();
        self.0.iter().filter(|(_, since)| now.since_ms(**since) >= DIAL_AFTER_MS).map(|(node, _)| *node).collect()
    }

    pub(super) fn is_away(&self, now: TimeMs, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|since| now.since_ms(*since) >= AWAY_AFTER_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn away_is_who_could_not_be_dialled_for_six_hours_on_end() {
        let (mut absences, gone, idle) = (Absences::default(), NodeId(1), NodeId(2));
        assert!(absences.note(TimeMs(0), [gone, idle]).is_empty());
        assert_eq!(absences.note(TimeMs(DIAL_AFTER_MS), [gone, idle]), [gone, idle]);
        absences.note(TimeMs(DIAL_AFTER_MS + 1), [gone]);
        assert!(!absences.is_away(TimeMs(AWAY_AFTER_MS - 1), gone));
        let now = TimeMs(AWAY_AFTER_MS);
        absences.note(now, [gone, idle]);
        assert!(absences.is_away(now, gone) && !absences.is_away(now, idle));
    }
}
