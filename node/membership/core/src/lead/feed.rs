//! The sector feed: the part of a sector's state that an ordinary node needs, and long-polls from a
//! hub.
//!
//! The feed leaves out the heartbeats of other hosts, so its cost does not depend on their number.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{ClusterId, NodeId};
use mesh30k_types::time::MeshTimeUs;

use super::offline_log::GONE_MAX;
use super::{Lease, LeaseTable, MAX_LEASE_US, OfflineChanges, OfflineLog};
use crate::conflict::Quarantine;
use crate::fencing::FencingToken;
use crate::registry::{GoneHost, Registry};

/// The list of offline hosts is ignored once the feed has been silent for this long, because they
/// may have returned.
const GONE_VALID_US: i64 = 15_000_000;

/// What a node has already received from the hub that it polls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct FeedCursor {
    leases: FencingToken,
    quarantine: FencingToken,
    is_committed: bool,
    /// The version of the list of offline hosts.
    offline: u32,
}

impl FeedCursor {
    /// Requests all leases and the quarantine, but no offline hosts.
    pub const WITNESS: Self = Self {
        leases: FencingToken::NONE,
        quarantine: FencingToken::NONE,
        is_committed: true,
        offline: u32::MAX,
    };
}

/// A hub's answer to a poll of the sector feed.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SectorNews {
    /// The generation of the sector's Raft group.
    pub generation: u32,
    /// The newest committed heartbeat sequence number of the polling node, or 0.
    pub committed: u64,
    /// The leases granted after the cursor.
    pub leases: Vec<Lease>,
    /// The quarantined agents, if they changed.
    pub quarantine: Option<Quarantine>,
    /// The hosts that went offline or returned after the cursor.
    pub offline: OfflineChanges,
}

impl SectorNews {
    /// Returns the part of a hub's state that `host` has not received yet. Without a cursor,
    /// returns the whole state.
    pub fn after(
        cursor: Option<FeedCursor>,
        host: NodeId,
        registry: &Registry,
        leases: &LeaseTable,
        offline: &OfflineLog,
    ) -> Self {
        let cursor = cursor.unwrap_or_else(|| SectorFeed::default().cursor());
        Self {
            generation: registry.version().generation(),
            committed: registry.batches().newest_sequence(host),
            leases: leases
                .iter()
                .filter(|lease| lease.fencing > cursor.leases)
                .copied()
                .collect(),
            quarantine: registry.quarantine().after(cursor.quarantine),
            offline: offline.after(cursor.offline),
        }
    }

    /// Returns whether the hub should answer now. Offline hosts, and commits after the first, are
    /// reported with the next lease renewal.
    pub fn is_urgent(&self, cursor: Option<FeedCursor>) -> bool {
        cursor.is_none_or(|cursor| self.committed > 0 && !cursor.is_committed)
            || !self.leases.is_empty()
            || self.quarantine.is_some()
    }
}

/// A sector's state according to one hub.
///
/// The hub may lie. A node therefore starts again with an empty value when it changes hub, and acts
/// only on the leases and the quarantine in its [`ConfirmedFeed`](super::ConfirmedFeed).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SectorFeed {
    /// The hub that supplied this state.
    pub hub: Option<NodeId>,
    /// The generation of the sector's Raft group.
    pub generation: u32,
    /// This node's newest committed heartbeat sequence number, or 0.
    pub committed: u64,
    pub leases: LeaseTable,
    pub quarantine: Quarantine,
    /// The time of the hub's last answer.
    pub heard: MeshTimeUs,
    /// The highest fencing token that the hub has sent, including those of ignored leases.
    received: FencingToken,
    gone: BTreeMap<NodeId, GoneHost>,
    gone_version: u32,
}

impl SectorFeed {
    /// Creates the state before the first answer of `hub`.
    pub fn new(hub: NodeId) -> Self {
        Self {
            hub: Some(hub),
            ..Self::default()
        }
    }

    /// Returns the cursor for the next poll of the same hub.
    pub fn cursor(&self) -> FeedCursor {
        FeedCursor {
            leases: self.received,
            quarantine: self.quarantine.since,
            is_committed: self.committed > 0,
            offline: self.gone_version,
        }
    }

    /// Returns the highest fencing token of any lease.
    pub fn newest_lease(&self) -> FencingToken {
        self.leases
            .iter()
            .map(|lease| lease.fencing)
            .max()
            .unwrap_or(FencingToken::NONE)
    }

    /// Returns the offline hosts. The list is empty if the feed is stale.
    pub fn gone(&self, now: MeshTimeUs) -> Vec<GoneHost> {
        if now.since_us(self.heard) < GONE_VALID_US {
            self.gone.values().copied().collect()
        } else {
            Vec::new()
        }
    }

    /// Returns whether this state lacks the newest lease or the quarantine of `other`.
    pub fn lags(&self, other: &Self) -> bool {
        self.newest_lease() < other.newest_lease() || self.quarantine.since < other.quarantine.since
    }

    /// Returns whether this state must not replace `current`, because it is older and all its
    /// leases have ended.
    ///
    /// A hub with a valid lease is never behind, so a false fencing token in `current` cannot
    /// exclude it.
    pub fn is_behind(&self, current: &Self, now: MeshTimeUs) -> bool {
        self.newest_lease() < current.newest_lease()
            && self.leases.iter().all(|lease| lease.until <= now)
            && current
                .leases
                .iter()
                .any(|lease| lease.holder(now).is_some())
    }

    /// Applies a hub's answer. Leases that the sector cannot have granted are ignored. `generation`
    /// is that of the sector's Raft group on the ledger, and `is_in_sector` tells whether the
    /// ledger lists a cluster in the sector.
    pub fn apply(
        &mut self,
        now: MeshTimeUs,
        news: SectorNews,
        generation: u32,
        is_in_sector: impl Fn(ClusterId) -> bool,
    ) {
        self.generation = news.generation.min(generation);
        self.committed = news.committed;
        self.heard = now;

        for lease in news.leases {
            self.received = self.received.max(lease.fencing);
            // If the local ledger is only behind, the lease arrives again with its next renewal.
            if is_in_sector(lease.cluster)
                && lease.fencing.generation() <= generation
                && lease.until <= now.plus_us(MAX_LEASE_US)
            {
                // A superseded lease, or one beyond the table's limit, is ignored.
                self.leases.follow(lease).ok();
            }
        }

        if let Some(quarantine) = news.quarantine {
            self.quarantine = quarantine;
        }

        self.gone_version = news.offline.version;
        for host in &news.offline.returned {
            self.gone.remove(host);
        }
        for gone in news.offline.gone {
            if self.gone.len() < GONE_MAX || self.gone.contains_key(&gone.host) {
                self.gone.insert(gone.host, gone);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::{AgentId, SectorId};
    use proptest::prelude::*;

    use super::*;
    use crate::fencing::sector_term;

    const SECTOR: SectorId = SectorId(2);
    const NOW: MeshTimeUs = MeshTimeUs(0);

    fn lease(index: u32, fencing: FencingToken) -> Lease {
        let cluster = ClusterId {
            sector: SECTOR,
            index,
        };
        Lease {
            cluster,
            lead: NodeId(fencing.index),
            deputy: None,
            from: NOW,
            until: NOW.plus_us(1),
            fencing,
        }
    }

    fn offline(host: u64) -> GoneHost {
        GoneHost {
            host: NodeId(host),
            agents: 1,
            last_heartbeat: NOW,
        }
    }

    fn feed_of(leases: &[Lease]) -> SectorFeed {
        let mut feed = SectorFeed::default();
        let news = SectorNews {
            leases: leases.to_vec(),
            ..SectorNews::default()
        };
        feed.apply(NOW, news, 0, |cluster| {
            cluster.sector == SECTOR && cluster.index < 10
        });
        feed
    }

    proptest! {
        #[test]
        fn feed_matches_hub_after_any_poll(steps in prop::collection::vec((0_u32..6, any::<bool>()), 1..40)) {
            let mut registry = Registry::new(SECTOR);
            let mut leases = LeaseTable::new();
            let mut gone = Vec::new();
            let mut feed = SectorFeed::default();
            let mut log = OfflineLog::default();
            let mut now = NOW;
            for (index, (change, is_polled)) in (1_u64..).zip(steps) {
                let since = FencingToken::new(1, index);
                match change {
                    0 => registry.set_quarantine(Quarantine { since, agents: [AgentId(index)].into() }),
                    1 => gone = (0..index % 3).map(offline).collect(),
                    cluster => prop_assert!(leases.follow(lease(cluster, since)).is_ok()),
                }
                now = now.plus_us(1_000_000);
                log.update(now, || gone.clone());
                if is_polled {
                    let poll = |cursor| SectorNews::after(Some(cursor), NodeId(9), &registry, &leases, &log);
                    feed.apply(now, poll(feed.cursor()), 0, |_| true);
                    prop_assert_eq!((&feed.leases, &feed.quarantine), (&leases, registry.quarantine()));
                    prop_assert_eq!(&feed.gone(now), &gone);
                    prop_assert!(!poll(feed.cursor()).is_urgent(Some(feed.cursor())), "the hub holds the next poll");
                }
            }
        }
    }

    #[test]
    fn flapping_host_costs_one_entry_and_no_extra_answer() {
        let registry = Registry::new(SECTOR);
        let leases = LeaseTable::new();
        let mut log = OfflineLog::default();
        let mut feed = SectorFeed::default();
        log.update(NOW, || (0..100).map(offline).collect());
        feed.apply(
            NOW,
            SectorNews::after(None, NodeId(9), &registry, &leases, &log),
            0,
            |_| true,
        );
        log.update(NOW.plus_us(999_999), || {
            panic!("the list is computed once per second")
        });
        log.update(NOW.plus_us(1_000_000), || (0..101).map(offline).collect());
        let news = SectorNews::after(Some(feed.cursor()), NodeId(9), &registry, &leases, &log);
        assert_eq!(news.offline.gone, [offline(100)]);
        assert!(!news.is_urgent(Some(feed.cursor())));
    }

    #[test]
    fn stale_feed_lists_no_offline_hosts() {
        let mut feed = SectorFeed::default();
        let changes = OfflineChanges {
            gone: vec![offline(4)],
            ..OfflineChanges::default()
        };
        feed.apply(
            NOW,
            SectorNews {
                offline: changes,
                ..SectorNews::default()
            },
            0,
            |_| true,
        );
        assert_eq!(feed.gone(NOW.plus_us(GONE_VALID_US - 1)), [offline(4)]);
        assert_eq!(feed.gone(NOW.plus_us(GONE_VALID_US)), []);
    }

    #[test]
    fn impossible_leases_are_ignored_and_not_requested_again() {
        let valid = lease(0, FencingToken::new(1, 1));
        for forged in [
            Lease {
                cluster: ClusterId {
                    sector: SectorId(3),
                    index: 0,
                },
                ..valid
            },
            lease(10, valid.fencing),
            lease(0, FencingToken::new(sector_term(1, 1), 1)),
            Lease {
                until: NOW.plus_us(MAX_LEASE_US + 1),
                ..valid
            },
        ] {
            let feed = feed_of(&[forged]);
            assert_eq!(
                (&feed.leases, feed.cursor().leases),
                (&LeaseTable::new(), forged.fencing)
            );
        }
    }

    #[test]
    fn only_a_hub_without_valid_leases_is_behind() {
        let current = feed_of(&[lease(0, FencingToken::new(9, 9))]);
        let older = lease(0, FencingToken::new(1, 1));
        let lagging = feed_of(&[Lease {
            from: NOW.plus_us(-1),
            until: NOW,
            ..older
        }]);
        assert!(lagging.is_behind(&current, NOW) && feed_of(&[]).is_behind(&current, NOW));
        assert!(
            !feed_of(&[older]).is_behind(&current, NOW),
            "the current token may be false"
        );
        assert!(
            !lagging.is_behind(&current, NOW.plus_us(MAX_LEASE_US)),
            "the current leases have ended too"
        );
    }
}
