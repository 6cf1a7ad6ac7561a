//! This node's copy of the impedance registry. It applies sector updates, and publishes the
//! resulting views and leases.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mesh30k_ledger::types::{AgentId, ClusterId, NodeId, SectorId};
use mesh30k_membership_core::fencing::FencingToken;
use mesh30k_membership_core::lead::{SectorDelta, SectorFeed};
use mesh30k_membership_core::registry::{GoneHost, RegistryView, SectorView};
use mesh30k_runtime::roster::Roster;
use mesh30k_types::time::TimeUs;
use parking_lot::{Mutex, MutexGuard};

use super::changes::Changes;
use super::leases::Leases;
use super::members;
use super::published::PublishedRegistry;
use super::replica::{AppliedDelta, ApplyDeltaError, Replica, Trust, Update};
use super::replicas::Replicas;
use crate::control::MeshTransport;

/// The sector state that this node has. No method uses the network, and reading a view never
/// blocks.
pub struct LocalRegistry {
    transport: MeshTransport,
    changes: Arc<Changes>,
    leases: Arc<Leases>,
    copies: Mutex<Replicas>,
    published: PublishedRegistry,
}

impl LocalRegistry {
    pub(super) fn new(
        transport: MeshTransport,
        changes: Arc<Changes>,
        leases: Arc<Leases>,
    ) -> Self {
        Self {
            transport,
            changes,
            leases,
            copies: Mutex::default(),
            published: PublishedRegistry::new(),
        }
    }

    /// Returns the registry of all known sectors, each at its own log position.
    pub fn snapshot(&self) -> Arc<RegistryView> {
        self.published.load()
    }

    /// Returns the registry of one sector. It is empty if the sector is unknown.
    pub fn view(&self, sector: SectorId) -> Arc<SectorView> {
        let view = self
            .published
            .read(|registry| registry.sector(sector).map(Arc::clone));
        view.unwrap_or_else(|| Arc::new(SectorView::empty(sector)))
    }

    /// Returns the hosts of a sector that are offline at `now`. The list is empty if the local
    /// state is stale.
    pub fn gone(&self, sector: SectorId, now: TimeUs) -> Vec<GoneHost> {
        self.copies.lock().gone(sector, now)
    }

    /// Returns the quarantined agents in this node's own sectors.
    pub fn quarantined(&self) -> BTreeSet<AgentId> {
        self.copies
            .lock()
            .quarantined(&self.transport.roster().load())
    }

    /// Returns the latest known generation of a sector's Raft group.
    pub(crate) fn generation(&self, sector: SectorId) -> u32 {
        self.copies.lock().generation(sector)
    }

    /// Returns the log position of the local replica of a sector.
    pub fn version(&self, sector: SectorId) -> FencingToken {
        self.copies
            .lock()
            .replicas
            .get(&sector)
            .map_or(FencingToken::NONE, Replica::version)
    }

    /// Returns the log position up to which the local replica of a sector has every heartbeat.
    pub(super) fn complete(&self, sector: SectorId) -> FencingToken {
        let copies = self.copies.lock();
        let replica = copies.replicas.get(&sector);
        replica.map_or(FencingToken::NONE, |replica| replica.registry().complete())
    }

    /// Returns the sectors in which this node is placed, hosts agents or votes. Their leases are
    /// always current.
    pub fn own(&self) -> BTreeSet<SectorId> {
        self.copies.lock().own.clone()
    }

    /// Returns the sectors whose registry this node continuously replicates. An ordinary node has
    /// none.
    pub fn kept(&self) -> BTreeSet<SectorId> {
        self.copies.lock().kept.clone()
    }

    /// Returns the latest known committed sequence number of `host`, or 0 if there is none.
    pub(crate) fn committed(&self, sector: SectorId, host: NodeId) -> u64 {
        self.copies
            .lock()
            .committed(sector, host, self.transport.me())
    }

    /// Returns the time at which the local replica of a sector was last known to be up to date.
    pub fn refreshed(&self, sector: SectorId) -> Option<TimeUs> {
        self.copies.lock().replicas.get(&sector)?.refreshed()
    }

    /// Returns whether the sector's replica passes `test`. Always `false` in a private mesh, whose
    /// voters are trusted.
    pub(super) fn is_public_replica(
        &self,
        sector: SectorId,
        test: impl FnOnce(&Replica) -> bool,
    ) -> bool {
        !self.transport.control().is_membership_closed()
            && self.copies.lock().replicas.get(&sector).is_some_and(test)
    }

    /// Returns the changes in the local replica after position `after`, or `None` if there is no
    /// replica or it lacks some heartbeats.
    pub(super) fn delta(&self, sector: SectorId, after: FencingToken) -> Option<SectorDelta> {
        let copies = self.copies.lock();
        let replica = copies.replicas.get(&sector)?;
        replica.refreshed()?;
        if replica.registry().complete() < replica.version() {
            return None;
        }

        let batches = replica
            .registry()
            .since(after)
            .iter()
            .map(|batch| (**batch).clone())
            .collect();
        let leases = replica
            .leases()
            .iter()
            .filter(|lease| lease.fencing > after)
            .copied()
            .collect();
        let quarantine = replica.registry().quarantine().after(after);
        Some(SectorDelta {
            sector,
            from: after,
            to: replica.version().max(after),
            batches,
            leases,
            quarantine,
        })
    }

    pub(super) fn copies(&self) -> MutexGuard<'_, Replicas> {
        self.copies.lock()
    }

    /// Applies a sector update and publishes the new view.
    pub(super) fn follow(
        &self,
        update: impl Into<Update>,
        trust: Trust<'_>,
        now: TimeUs,
    ) -> Result<AppliedDelta, ApplyDeltaError> {
        let mut update = update.into();
        let sector = update.delta.sector;
        let mut copies = self.copies.lock();
        let copies = &mut *copies;
        let roster = self.transport.roster().load();
        // Drop the batches of removed hosts. The group keeps their last heartbeats, but their keys
        // are no longer on the ledger, so verification would fail for every update.
        update
            .delta
            .batches
            .retain(|committed| !roster.is_removed(committed.signed.batch.host));

        let replica = copies
            .replicas
            .entry(sector)
            .or_insert_with(|| new_replica(&roster, sector));

        // Compare the replica before and after the update, to decide whom to wake.
        let fencings: BTreeMap<ClusterId, FencingToken> = replica
            .leases()
            .iter()
            .map(|lease| (lease.cluster, lease.fencing))
            .collect();
        let status = |replica: &Replica| {
            let live = replica
                .registry()
                .view()
                .hosts()
                .filter(|(_, heartbeat)| heartbeat.is_live(now))
                .count();
            (live, replica.registry().quarantine().since)
        };
        let before = status(replica);
        let applied = replica.follow(update, trust, now)?;
        let has_new_status = status(replica) != before;
        let has_new_lease = replica
            .leases()
            .iter()
            .any(|lease| fencings.get(&lease.cluster) != Some(&lease.fencing));

        if copies.kept.contains(&sector) {
            for sent in &applied.sent {
                self.transport
                    .metrics()
                    .observe_visible(now.since_us(*sent));
            }
        }
        if applied.unsigned > 0 {
            tracing::warn!(%sector, batches = applied.unsigned, "sector update has heartbeat batches without a valid host signature");
        }

        if applied.is_replaced {
            self.published.remove(sector);
        }
        if applied.is_new {
            self.publish(copies, sector);
            if has_new_lease {
                self.changes.notify();
            } else if has_new_status {
                self.changes.notify_feeds();
            }
        }
        Ok(applied)
    }

    /// Replaces the feed of a sector and publishes its leases.
    pub(super) fn set_feed(&self, sector: SectorId, feed: SectorFeed) {
        let mut copies = self.copies.lock();
        let has_new_lease = copies.leases(sector) != Some(&feed.leases);
        copies.feeds.insert(sector, feed);
        if has_new_lease {
            self.publish(&copies, sector);
            self.changes.notify();
        }
    }

    /// Drops the state of sectors that this node no longer uses.
    pub(super) fn evict(&self) {
        let mut copies = self.copies.lock();
        for sector in copies.evict(self.transport.now()) {
            self.publish(&copies, sector);
            self.changes.notify();
        }
    }

    /// Handles a topology change: updates this node's own sectors and each replica's agent
    /// registrations.
    pub(super) fn on_topology(&self, roster: &Roster, is_ordinary: bool) {
        let me = self.transport.me();
        let mut copies = self.copies.lock();
        copies.own = roster.sectors_replicated_by(me);
        copies.kept = if is_ordinary {
            roster.sectors_voted_in_by(me).collect()
        } else {
            copies.own.clone()
        };

        for sector in copies.kept.clone() {
            copies
                .replicas
                .entry(sector)
                .or_insert_with(|| Replica::new(sector));
        }

        let mut changed = Vec::new();
        for (sector, replica) in &mut copies.replicas {
            if replica.set_registrations(members::registrations(roster, *sector)) {
                changed.push(*sector);
            }
        }
        for sector in changed {
            self.publish(&copies, sector);
        }
    }

    fn publish(&self, copies: &Replicas, sector: SectorId) {
        match copies.replicas.get(&sector) {
            Some(replica) => self.published.publish(replica.registry().view()),
            None => self.published.remove(sector),
        }
        self.leases.publish(sector, copies.leases(sector));
    }
}

fn new_replica(roster: &Roster, sector: SectorId) -> Replica {
    let mut replica = Replica::new(sector);
    replica.set_registrations(members::registrations(roster, sector));
    replica
}

#[cfg(test)]
mod tests {
    use mesh30k_membership_core::conflict::Quarantine;
    use mesh30k_membership_core::lead::{Lease, SectorDelta};

    use super::LocalRegistry;
    use crate::sectors::Trust;

    impl LocalRegistry {
        /// Makes this hub report a lease and a quarantine that its sector did not commit.
        pub(crate) fn forge(&self, lease: Lease, quarantine: Quarantine) {
            let sector = lease.cluster.sector;
            let at = self.version(sector);
            let leases = vec![lease];
            let quarantine = Some(quarantine);
            let delta = SectorDelta {
                sector,
                from: at,
                to: at,
                batches: vec![],
                leases,
                quarantine,
            };
            self.follow(delta, Trust::OwnVoter, self.transport.now())
                .unwrap();
        }
    }
}
