//! Sans-IO selection of an ordinary node's hubs, with failover to stand-ins.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{NodeId, TimeMs};
use mesh30k_p2p::PeerId;
use mesh30k_runtime::hubs::{HUBS_KEPT, Hub};

/// Time for which a node waits for a hub before it also dials a stand-in, and for any hub before it
/// also dials its bootstrap addresses.
const PATIENCE_MS: u64 = 2_000;

/// The hubs that a node dials and uses.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Selection {
    /// The candidates to redial. They include those that are down, so that they are used again when
    /// they return.
    pub(super) kept: Vec<Hub>,
    /// The best connected candidates.
    pub(super) connected: Vec<Hub>,
    /// Whether no candidate has been connected for a while. The stored roster may then be out of
    /// date.
    pub(super) is_lost: bool,
}

/// Remembers since when each wanted hub has been missing.
#[derive(Debug, Default)]
pub(super) struct HubSelector {
    missing_since: BTreeMap<NodeId, TimeMs>,
    alone_since: Option<TimeMs>,
}

impl HubSelector {
    /// Selects `candidates` in order, until [`HUBS_KEPT`] of them are connected or have been
    /// missing for less than [`PATIENCE_MS`].
    pub(super) fn select(
        &mut self,
        now: TimeMs,
        candidates: &[Hub],
        is_up: impl Fn(&PeerId) -> bool,
    ) -> Selection {
        let connected: Vec<Hub> = candidates
            .iter()
            .copied()
            .filter(|hub| is_up(&hub.peer))
            .take(HUBS_KEPT)
            .collect();

        let is_overdue = |since: TimeMs| now.since_ms(since) >= PATIENCE_MS;
        let before = std::mem::take(&mut self.missing_since);
        let mut kept = Vec::new();
        let mut places = HUBS_KEPT;
        for hub in candidates {
            if places == 0 {
                break;
            }

            kept.push(*hub);
            let since = if connected.contains(hub) {
                None
            } else {
                Some(before.get(&hub.node).copied().unwrap_or(now))
            };
            if let Some(since) = since {
                self.missing_since.insert(hub.node, since);
            }
            if !since.is_some_and(is_overdue) {
                places = places.saturating_sub(1);
            }
        }

        let is_alone = connected.is_empty() && !candidates.is_empty();
        self.alone_since = is_alone.then(|| self.alone_since.unwrap_or(now));
        Selection {
            kept,
            connected,
            is_lost: candidates.is_empty() || self.alone_since.is_some_and(is_overdue),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CANDIDATES: u64 = 8;

    /// Runs a node whose kept hubs connect one step later if their bit in `running` is set.
    fn settle(
        selector: &mut HubSelector,
        now: &mut u64,
        all: &[Hub],
        running: u32,
        mut last: Selection,
    ) -> Selection {
        for _ in 0..20 {
            let is_up = |peer: &PeerId| {
                last.kept
                    .iter()
                    .any(|hub| hub.peer == *peer && running & (1 << hub.node.0) != 0)
            };
            *now += PATIENCE_MS / 2;
            last = selector.select(TimeMs(*now), all, is_up);
        }
        last
    }

    fn candidates() -> Vec<Hub> {
        (0..CANDIDATES)
            .map(|id| Hub {
                node: NodeId(id),
                peer: PeerId::random(),
            })
            .collect()
    }

    #[test]
    fn uses_the_best_running_hubs_after_any_outage_and_then_drops_the_stand_ins() {
        let all = candidates();
        let mut selector = HubSelector::default();
        let mut now = 0;
        let mut last = Selection::default();
        for running in 0..1_u32 << CANDIDATES {
            let best: Vec<Hub> = all
                .iter()
                .copied()
                .filter(|hub| running & (1 << hub.node.0) != 0)
                .take(HUBS_KEPT)
                .collect();
            last = settle(&mut selector, &mut now, &all, running, last);
            assert_eq!(
                (&last.connected, last.is_lost),
                (&best, running == 0),
                "{running:08b}"
            );
            last = settle(&mut selector, &mut now, &all, u32::MAX, last);
            assert_eq!(last.kept, all[..HUBS_KEPT]);
        }
    }

    #[test]
    fn starting_node_dials_only_its_regular_hubs() {
        let all = candidates();
        let mut selector = HubSelector::default();
        for at in [0, PATIENCE_MS - 1] {
            let waiting = Selection {
                kept: all[..HUBS_KEPT].to_vec(),
                ..Selection::default()
            };
            assert_eq!(selector.select(TimeMs(at), &all, |_| false), waiting);
        }
        let overdue = selector.select(TimeMs(PATIENCE_MS), &all, |_| false);
        assert!(overdue.is_lost && overdue.kept == all);
    }
}
