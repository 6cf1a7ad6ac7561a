//! The sector state that this node holds: continuous replicas, cached copies and feeds.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::{AgentId, NodeId, SectorId};
use mesh30k_membership_core::lead::{FeedCursor, LeaseTable, OfflineLog, SectorFeed, SectorNews};
use mesh30k_membership_core::registry::{AGENT_OFFLINE_AFTER_US, GoneHost};
use mesh30k_runtime::roster::Roster;
use mesh30k_types::time::TimeUs;

use super::replica::Replica;

/// A cached copy is dropped if it has not been refreshed for this long (ten minutes).
const UNUSED_US: i64 = 600_000_000;

/// All sector state of this node. Where a sector has both a feed and a replica, the feed is the
/// current one.
#[derive(Default)]
pub(super) struct Replicas {
    pub(super) replicas: BTreeMap<SectorId, Replica>,
    pub(super) feeds: BTreeMap<SectorId, SectorFeed>,
    /// Sectors in which this node is placed, hosts agents or votes.
    pub(super) own: BTreeSet<SectorId>,
    /// Own sectors that are continuously replicated. The other own sectors have a feed.
    pub(super) kept: BTreeSet<SectorId>,
    /// The offline hosts of the sectors whose feed this node serves.
    pub(super) offline: BTreeMap<SectorId, OfflineLog>,
}

impl Replicas {
    pub(super) fn leases(&self, sector: SectorId) -> Option<&LeaseTable> {
        self.feeds
            .get(&sector)
            .map(|feed| &feed.leases)
            .or_else(|| self.replicas.get(&sector).map(Replica::leases))
    }

    /// Returns the newest committed sequence number of `host`. A feed or a member update has this
    /// number only for this node, `me`.
    pub(super) fn committed(&self, sector: SectorId, host: NodeId, me: NodeId) -> u64 {
        let replica = self.replicas.get(&sector);
        let stored = replica.map_or(0, |replica| {
            replica.registry().batches().newest_sequence(host)
        });
        if host != me {
            return stored;
        }

        let from_feed = self.feeds.get(&sector).map_or(0, |feed| feed.committed);
        let from_update = replica.map_or(0, Replica::own_committed);
        stored.max(from_feed).max(from_update)
    }

    pub(super) fn generation(&self, sector: SectorId) -> u32 {
        let from_feed = self.feeds.get(&sector).map_or(0, |feed| feed.generation);
        self.replicas
            .get(&sector)
            .map_or(0, |replica| replica.version().generation())
            .max(from_feed)
    }

    pub(super) fn gone(&self, sector: SectorId, now: TimeUs) -> Vec<GoneHost> {
        if let Some(feed) = self.feeds.get(&sector) {
            return feed.gone(now);
        }
        let Some(replica) = self.replicas.get(&sector) else {
            return Vec::new();
        };
        let refreshed = replica
            .refreshed()
            .filter(|at| now.since_us(*at) < AGENT_OFFLINE_AFTER_US);
        let Some(refreshed) = refreshed else {
            return Vec::new();
        };

        // A cached copy lacks the heartbeats since it was fetched, so it is evaluated as of that
        // time.
        let as_of = if self.kept.contains(&sector) {
            now
        } else {
            refreshed
        };
        replica.registry().view().gone(as_of)
    }

    /// Returns the answer to a poll of `host`, or `None` if this node does not replicate the
    /// sector.
    pub(super) fn news(
        &mut self,
        now: TimeUs,
        host: NodeId,
        sector: SectorId,
        cursor: Option<FeedCursor>,
    ) -> Option<SectorNews> {
        let replica = self
            .replicas
            .get(&sector)
            .filter(|replica| self.kept.contains(&sector) && replica.refreshed().is_some())?;
        let mut offline = self.offline.remove(&sector).unwrap_or_default();
        offline.update(now, || self.gone(sector, now));
        let news = SectorNews::after(cursor, host, replica.registry(), replica.leases(), &offline);
        self.offline.insert(sector, offline);
        Some(news)
    }

    pub(super) fn quarantined(&self, roster: &Roster) -> BTreeSet<AgentId> {
        let mut agents = BTreeSet::new();
        for sector in &self.own {
            // A hub has authority only over its own sector.
            let is_here = |agent: &&AgentId| {
                roster
                    .agents
                    .get(agent)
                    .is_some_and(|record| record.cluster.sector == *sector)
            };
            if let Some(feed) = self.feeds.get(sector) {
                agents.extend(feed.quarantine.agents.iter().filter(is_here).copied());
            } else if let Some(replica) = self.replicas.get(sector) {
                agents.extend(replica.registry().quarantined());
            }
        }
        agents
    }

    /// Drops unused copies, and feeds that have ended or that a replica has overtaken. Returns
    /// their sectors.
    pub(super) fn evict(&mut self, now: TimeUs) -> Vec<SectorId> {
        let mut dropped = Vec::new();
        self.offline.retain(|sector, _| self.kept.contains(sector));

        self.replicas.retain(|sector, replica| {
            let stays = self.kept.contains(sector)
                || replica
                    .refreshed()
                    .is_some_and(|at| now.since_us(at) < UNUSED_US);
            if !stays {
                dropped.push(*sector);
            }
            stays
        });

        self.feeds.retain(|sector, feed| {
            let refreshed = self.replicas.get(sector).and_then(Replica::refreshed);
            let stays = self.own.contains(sector)
                && !(self.kept.contains(sector) && refreshed > Some(feed.heard));
            if !stays {
                dropped.push(*sector);
            }
            stays
        });
        dropped
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_membership_core::fencing::FencingToken;
    use mesh30k_membership_core::lead::SectorDelta;

    use super::super::replica::Trust;
    use super::*;

    const SECTOR: SectorId = SectorId(0);

    fn refreshed_at(now: TimeUs) -> Replica {
        let mut replica = Replica::new(SECTOR);
        let from = FencingToken::NONE;
        let to = FencingToken::new(1, 1);
        let delta = SectorDelta {
            sector: SECTOR,
            from,
            to,
            batches: vec![],
            leases: vec![],
            quarantine: None,
        };
        replica.follow(delta, Trust::OwnVoter, now).unwrap();
        replica
    }

    #[test]
    fn unused_copy_is_dropped() {
        let mut copies = Replicas {
            replicas: [(SECTOR, refreshed_at(TimeUs(0)))].into(),
            ..Replicas::default()
        };
        assert_eq!(copies.evict(TimeUs(UNUSED_US - 1)), []);
        assert_eq!(copies.evict(TimeUs(UNUSED_US)), [SECTOR]);
    }

    #[test]
    fn new_hub_keeps_its_feed_until_its_replica_is_current() {
        let feeds = [(SECTOR, SectorFeed::default())].into();
        let mut copies = Replicas {
            feeds,
            own: [SECTOR].into(),
            kept: [SECTOR].into(),
            ..Replicas::default()
        };
        copies.replicas.insert(SECTOR, Replica::new(SECTOR));
        assert_eq!(copies.evict(TimeUs(1)), []);
        copies.replicas.insert(SECTOR, refreshed_at(TimeUs(2)));
        assert_eq!(copies.evict(TimeUs(3)), [SECTOR]);
        assert!(copies.feeds.is_empty() && copies.replicas.contains_key(&SECTOR));
    }
}
