//! The hosts of one blob's replicas, and the decision to replace one, without I/O.

use std::collections::BTreeMap;

use mesh30k_ledger::types::NodeId;
use serde::{Deserialize, Serialize};

/// A host is replaced after this many failed checks in a row, so that a restart does not cause a
/// new copy.
const MISSES_MAX: u8 = 3;

/// The result of checking a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Check {
    /// The host has the replica and has returned a random block of it.
    Stored,
    Fetching,
    Declined,
    Failed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Host {
    is_stored: bool,
    misses: u8,
    /// The wall-clock time by which the host must have finished fetching.
    due_ms: u64,
}

/// The hosts that have agreed to store a blob.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaSet(BTreeMap<NodeId, Host>);

impl ReplicaSet {
    /// Returns all hosts, including lost ones that have not been replaced yet.
    pub(crate) fn hosts(&self) -> Vec<NodeId> {
        self.0.keys().copied().collect()
    }

    /// Returns the hosts that passed their last check.
    pub(crate) fn confirmed(&self) -> Vec<NodeId> {
        self.0
            .iter()
            .filter(|(_, host)| host.is_stored && host.misses == 0)
            .map(|(node, _)| *node)
            .collect()
    }

    pub(super) fn is_fetching(&self) -> bool {
        self.0
            .values()
            .any(|host| !host.is_stored && host.misses == 0)
    }

    /// Returns how many more hosts are needed for `copies` replicas.
    pub(super) fn vacancies(&self, copies: u8) -> usize {
        usize::from(copies).saturating_sub(
            self.0
                .values()
                .filter(|host| host.misses < MISSES_MAX)
                .count(),
        )
    }

    /// Records a check of a host or of a candidate. A download may take up to `fetch_ms`.
    pub(super) fn record(&mut self, now_ms: u64, node: NodeId, check: Check, fetch_ms: u64) {
        let fetching = Host {
            is_stored: false,
            misses: 0,
            due_ms: now_ms.saturating_add(fetch_ms),
        };

        let host = match (check, self.0.remove(&node)) {
            (Check::Declined, _) | (Check::Failed, None) => return,
            (Check::Stored, _) => Host {
                is_stored: true,
                misses: 0,
                due_ms: 0,
            },
            (
                Check::Fetching,
                None
                | Some(Host {
                    is_stored: true, ..
                }),
            ) => fetching,
            (Check::Fetching, Some(host)) if now_ms <= host.due_ms => Host { misses: 0, ..host },
            (_, Some(host)) => Host {
                misses: MISSES_MAX.min(host.misses + 1),
                ..host
            },
        };

        self.0.insert(node, host);
    }

    /// Removes and returns the hosts that are not needed.
    ///
    /// A lost host is kept until enough others are confirmed. It may return, or this node may be
    /// the one that is offline.
    pub(super) fn trim(&mut self, copies: u8) -> Vec<NodeId> {
        let copies = usize::from(copies);
        let keep_count = if self.confirmed().len() >= copies {
            copies
        } else {
            2 * copies
        };
        let mut ranked: Vec<_> = self
            .0
            .iter()
            .map(|(node, host)| (host.misses, !host.is_stored, *node))
            .collect();
        ranked.sort_unstable();
        let surplus: Vec<NodeId> = ranked
            .into_iter()
            .skip(keep_count)
            .map(|(.., node)| node)
            .collect();
        self.0.retain(|node, _| !surplus.contains(node));
        surplus
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_host_is_released_only_after_its_replacement_is_confirmed() {
        let mut set = ReplicaSet::default();
        let old = NodeId(2);
        let new = NodeId(3);
        set.record(0, old, Check::Stored, 10);
        for _ in 0..MISSES_MAX {
            assert_eq!(set.vacancies(1), 0);
            set.record(0, old, Check::Failed, 10);
        }
        assert_eq!(set.vacancies(1), 1);
        set.record(0, new, Check::Fetching, 10);
        assert_eq!((set.vacancies(1), set.trim(1)), (0, vec![]));
        set.record(0, new, Check::Stored, 10);
        assert_eq!((set.trim(1), set.hosts()), (vec![old], vec![new]));
        assert_eq!(set.trim(0), [new]);
    }

    #[test]
    fn host_that_never_finishes_is_replaced() {
        let mut set = ReplicaSet::default();
        let mut vacancies_at = |now_ms| {
            set.record(now_ms, NodeId(2), Check::Fetching, 10);
            set.vacancies(1)
        };
        assert_eq!(
            [0, 5, 10, 11, 12, 13].map(&mut vacancies_at),
            [0, 0, 0, 0, 0, 1]
        );
    }
}
