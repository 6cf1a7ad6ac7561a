//! This node's view of the sectors: its replicas, the known coordinators and its own voter state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use mesh30k_consensus::raft::Offence;
use mesh30k_ledger::types::{AgentId, ClusterId, NodeId, SectorId};
use mesh30k_membership_core::conflict::ConflictCounts;
use mesh30k_membership_core::fencing::{FencingToken, generation_of, raft_term_of};
use mesh30k_membership_core::lead::{Lease, LeaseError, LeaseTable, SectorDelta, SectorFeed, Tenure};
use mesh30k_membership_core::registry::{GoneHost, RegistryView, SectorSummary, SectorView};
use mesh30k_runtime::roster::Roster;
use mesh30k_types::time::TimeUs;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::app::SharedVoterState;
use super::leaders::{Leaders, SectorLeadership};
use super::members;
use super::published::PublishedRegistry;
use super::replica::{AppliedDelta, ApplyDeltaError, Replica, Trust};
use super::replicas::{FetchKind, Replicas};
use super::store::SliStore;
use crate::control::{Coordinator, CoordinatorClaim, MeshTransport};
use crate::health::HealthHandle;

/// The leases of all known sectors.
pub type SectorLeases = BTreeMap<SectorId, LeaseTable>;

struct Inner {
    post: MeshTransport,
    health: HealthHandle,
    sli_store: SliStore,
    is_retired: AtomicBool,
    copies: Mutex<Replicas>,
    leaders: Mutex<Leaders>,
    voter_states: Mutex<BTreeMap<SectorId, SharedVoterState>>,
    coordinated: Mutex<BTreeSet<SectorId>>,
    registry: PublishedRegistry,
    leases: ArcSwap<SectorLeases>,
    changes: watch::Sender<u64>,
    /// Wakes the polls that this node holds as a hub.
    feed_changes: watch::Sender<()>,
    /// Sectors queued for a coordinator lookup after a cache miss.
    wanted: Mutex<BTreeSet<SectorId>>,
}

/// A handle to this node's view of the sectors. Clones share the same state. Reading views and leases never blocks.
#[derive(Clone)]
pub struct SectorHandle(Arc<Inner>);

/// Marks a background request as running; see [`SectorHandle::begin`].
pub(super) struct FetchGuard<'a> {
    sectors: &'a SectorHandle,
    fetch: (SectorId, FetchKind),
}

impl Drop for FetchGuard<'_> {
    fn drop(&mut self) {
        self.sectors.0.copies.lock().fetches_running.remove(&self.fetch);
    }
}

impl SectorHandle {
    pub(super) fn new(post: MeshTransport, sli_store: SliStore) -> Self {
        Self(Arc::new(Inner {
            post,
            health: HealthHandle::default(),
            sli_store,
            is_retired: AtomicBool::new(false),
            copies: Mutex::default(),
            leaders: Mutex::default(),
            voter_states: Mutex::default(),
            coordinated: Mutex::default(),
            registry: PublishedRegistry::new(),
            leases: ArcSwap::from_pointee(SectorLeases::new()),
            changes: watch::Sender::new(0),
            feed_changes: watch::Sender::new(()),
            wanted: Mutex::default(),
        }))
    }

    pub(crate) fn post(&self) -> &MeshTransport {
        &self.0.post
    }

    pub(crate) fn health(&self) -> &HealthHandle {
        &self.0.health
    }

    pub fn sli_store(&self) -> &SliStore {
        &self.0.sli_store
    }

    /// Returns whether this node is retired: it has stopped hosting agents and leading clusters because its software is
    /// outdated.
    ///
    /// A retired node keeps voting, because a Raft group would lose its quorum if two of its three voters left.
    pub(crate) fn is_retired(&self) -> bool {
        self.0.is_retired.load(Ordering::Relaxed)
    }

    pub(super) fn retire(&self) {
        self.0.is_retired.store(true, Ordering::Relaxed);
    }

    pub(crate) fn me(&self) -> NodeId {
        self.0.post.me()
    }

    pub(crate) fn now(&self) -> TimeUs {
        self.0.post.now()
    }

    pub(crate) fn is_ordinary(&self) -> bool {
        self.0.post.roster().hubs().is_ordinary()
    }

    pub(super) fn copies(&self) -> MutexGuard<'_, Replicas> {
        self.0.copies.lock()
    }

    pub(crate) fn roster(&self) -> Arc<Roster> {
        self.0.post.roster().load()
    }

    /// Returns the registry of all known sectors, each at its own log position.
    #[must_use]
    pub fn registry(&self) -> Arc<RegistryView> {
        self.0.registry.load()
    }

    /// Returns the leases of all known sectors.
    #[must_use]
    pub fn leases(&self) -> Arc<SectorLeases> {
        self.0.leases.load_full()
    }

    /// Returns the registry of one sector. It is empty if the sector is unknown.
    #[must_use]
    pub fn view(&self, sector: SectorId) -> Arc<SectorView> {
        let known = self.0.registry.read(|registry| registry.sector(sector).map(Arc::clone));
        known.unwrap_or_else(|| Arc::new(SectorView::empty(sector)))
    }

    /// Returns the hosts of a sector that are offline at `now`. The list is empty if the local state is stale.
    #[must_use]
    pub fn gone(&self, sector: SectorId, now: TimeUs) -> Vec<GoneHost> {
        self.copies().gone(sector, now)
    }

    /// Returns the quarantined agents in this node's own sectors.
    #[must_use]
    pub fn quarantined(&self) -> BTreeSet<AgentId> {
        self.copies().quarantined(&self.roster())
    }

    /// Returns the total conflict counts from the latest summary of each sector.
    #[must_use]
    pub fn conflict_counts(&self) -> ConflictCounts {
        if self.is_ordinary() {
            return self.health().state().followed.conflicts;
        }
        self.0.leaders.lock().conflict_counts()
    }

    /// Returns the latest known generation of a sector's Raft group.
    pub(crate) fn generation(&self, sector: SectorId) -> u32 {
        self.copies().generation(sector)
    }

    /// Returns the log position of the local replica of a sector.
    #[must_use]
    pub fn version(&self, sector: SectorId) -> FencingToken {
        self.0.copies.lock().replicas.get(&sector).map_or(FencingToken::NONE, Replica::version)
    }

    /// Returns the last known coordinator of a sector.
    #[must_use]
    pub fn coordinator_of(&self, sector: SectorId) -> Option<Coordinator> {
        self.0.leaders.lock().get(sector).map(|leading| leading.coordinator)
    }

    /// Returns the last known coordinator of a sector. Schedules a lookup if none is known, or if this node is ordinary
    /// and so receives no announcements.
    pub(crate) fn find_coordinator(&self, sector: SectorId) -> Option<Coordinator> {
        let known = self.coordinator_of(sector);
        if known.is_none() || self.is_ordinary() {
            self.0.wanted.lock().insert(sector);
        }
        known
    }

    /// Drains the sectors that are queued for a coordinator lookup.
    pub(super) fn take_wanted(&self) -> BTreeSet<SectorId> {
        std::mem::take(&mut self.0.wanted.lock())
    }

    /// Returns a sector's known coordinator and latest summary.
    #[must_use]
    pub fn leading(&self, sector: SectorId) -> Option<SectorLeadership> {
        self.0.leaders.lock().get(sector).cloned()
    }

    /// Returns the time at which a sector's coordinator was last confirmed.
    pub(super) fn leader_heard(&self, sector: SectorId) -> Option<TimeUs> {
        self.0.leaders.lock().get(sector).map(|leading| leading.heard)
    }

    /// Returns the sectors that this node currently coordinates.
    #[must_use]
    pub fn coordinated(&self) -> BTreeSet<SectorId> {
        self.0.coordinated.lock().clone()
    }

    /// Returns the sectors in which this node is placed, hosts agents or votes. Their leases are always current.
    #[must_use]
    pub fn own(&self) -> BTreeSet<SectorId> {
        self.copies().own.clone()
    }

    /// Returns the sectors whose registry this node continuously replicates. An ordinary node has none.
    #[must_use]
    pub fn kept(&self) -> BTreeSet<SectorId> {
        self.0.copies.lock().kept.clone()
    }

    /// Returns the lead of a cluster at `now`.
    #[must_use]
    pub fn lead_of(&self, cluster: ClusterId, now: TimeUs) -> Option<(NodeId, Tenure)> {
        self.0.leases.load().get(&cluster.sector)?.holder(cluster, now)
    }

    /// Returns the latest known lease of a cluster.
    #[must_use]
    pub fn lease_of(&self, cluster: ClusterId) -> Option<Lease> {
        self.0.leases.load().get(&cluster.sector)?.get(cluster).copied()
    }

    /// Returns the clusters that `node` leads at `now`.
    #[must_use]
    pub fn led_by(&self, node: NodeId, now: TimeUs) -> BTreeMap<ClusterId, Tenure> {
        self.0.leases.load().values().flat_map(|leases| leases.held_by(node, now)).collect()
    }

    /// Checks that `node` leads `cluster` under `tenure` at `now`.
    ///
    /// # Errors
    /// Returns [`LeaseError`] if the tenure is stale or not currently held.
    pub fn check_tenure(
        &self,
        cluster: ClusterId,
        node: NodeId,
        tenure: Tenure,
        now: TimeUs,
    ) -> Result<(), LeaseError> {
        self.0.leases.load().get(&cluster.sector).unwrap_or(&LeaseTable::new()).check(cluster, node, tenure, now)
    }

    /// Subscribes to changes of topology, leases and leadership.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.0.changes.subscribe()
    }

    pub(super) fn feed_changes(&self) -> watch::Receiver<()> {
        self.0.feed_changes.subscribe()
    }

    /// Returns the latest known committed sequence number of `host`, or 0 if there is none.
    pub(crate) fn committed(&self, sector: SectorId, host: NodeId) -> u64 {
        self.copies().committed(sector, host, self.me())
    }

    /// Returns this node's replicated state of `sector`, or `None` if it is not a voter there.
    pub fn voter_state(&self, sector: SectorId) -> Option<SharedVoterState> {
        self.0.voter_states.lock().get(&sector).cloned()
    }

    pub(crate) fn voter_states(&self) -> Vec<(SectorId, SharedVoterState)> {
        self.0.voter_states.lock().iter().map(|(sector, voter_state)| (*sector, voter_state.clone())).collect()
    }

    /// Returns the offences of voters in the sectors in which this node votes.
    #[must_use]
    pub fn offences(&self) -> Vec<(SectorId, Offence)> {
        let of_sector = |(sector, voter_state): (SectorId, SharedVoterState)| {
            let offences = voter_state.lock().offences.clone();
            offences.into_iter().map(move |offence| (sector, offence))
        };
        self.voter_states().into_iter().flat_map(of_sector).collect()
    }

    pub(super) fn add_voter_state(&self, sector: SectorId, voter_state: SharedVoterState) {
        self.0.voter_states.lock().insert(sector, voter_state);
    }

    pub(super) fn remove_voter_state(&self, sector: SectorId) {
        self.0.voter_states.lock().remove(&sector);
        if self.coordinated().contains(&sector) {
            self.post().metrics().set_leads("coordinator", self.count_coordinated(sector, false));
        }
    }

    /// Applies a sector update and publishes the new view.
    pub(super) fn follow(
        &self,
        mut delta: SectorDelta,
        trust: Trust<'_>,
        now: TimeUs,
    ) -> Result<AppliedDelta, ApplyDeltaError> {
        let sector = delta.sector;
        let mut copies = self.0.copies.lock();
        let copies = &mut *copies;
        let roster = self.roster();
        // The group keeps a removed host's last heartbeats. Their key is gone, so they would block every update.
        delta.batches.retain(|committed| !roster.is_removed(committed.signed.batch.host));
        let replica = copies.replicas.entry(sector).or_insert_with(|| new_replica(&roster, sector));
        let fencings: BTreeMap<ClusterId, FencingToken> =
            replica.leases().iter().map(|lease| (lease.cluster, lease.fencing)).collect();
        let status = |replica: &Replica| {
            let live = replica.registry().view().hosts().filter(|(_, heartbeat)| heartbeat.is_live(now)).count();
            (live, replica.registry().quarantine().since)
        };
        let before = status(replica);
        let taken = replica.follow(delta, trust, now)?;
        let has_new_status = status(replica) != before;
        let has_new_lease = replica.leases().iter().any(|lease| fencings.get(&lease.cluster) != Some(&lease.fencing));
        if copies.kept.contains(&sector) {
            for sent in taken.sent.iter() {
                self.0.post.metrics().observe_visible(now.since_us(*sent));
            }
        }
        if taken.unsigned > 0 {
            tracing::warn!(%sector, batches = taken.unsigned, "sector update has heartbeat batches without a valid host signature");
        }
        if taken.is_replaced {
            self.0.registry.remove(sector);
        }
        if taken.is_new {
            self.publish(copies, sector);
            if has_new_lease {
                self.bump();
            } else if has_new_status {
                self.0.feed_changes.send_replace(());
            }
        }
        Ok(taken)
    }

    /// Replaces the feed of a sector and publishes its leases.
    pub(super) fn set_feed(&self, sector: SectorId, feed: SectorFeed) {
        let mut copies = self.copies();
        let has_new_lease = copies.leases(sector) != Some(&feed.leases);
        copies.feeds.insert(sector, feed);
        if has_new_lease {
            self.publish(&copies, sector);
            self.bump();
        }
    }

    /// Drops the state of sectors that this node no longer uses.
    pub(super) fn evict(&self) {
        let mut copies = self.copies();
        for sector in copies.evict(self.now()) {
            self.publish(&copies, sector);
            self.bump();
        }
    }

    /// Handles a topology change: updates each replica's agent registrations and each coordinator's candidates for
    /// cluster lead.
    pub(super) fn on_topology(&self, roster: &Roster, is_ordinary: bool) {
        let now = self.now();
        {
            let mut copies = self.0.copies.lock();
            copies.own = roster.sectors_replicated_by(self.me());
            copies.kept =
                if is_ordinary { roster.sectors_voted_in_by(self.me()).collect() } else { copies.own.clone() };
            for sector in copies.kept.clone() {
                copies.replicas.entry(sector).or_insert_with(|| Replica::new(sector));
            }
            let mut changed = Vec::new();
            for (sector, replica) in &mut copies.replicas {
                changed.extend(replica.set_registrations(members::registrations(roster, *sector)).then_some(*sector));
            }
            for sector in changed {
                self.publish(&copies, sector);
            }
        }
        for (sector, voter_state) in self.voter_states() {
            let (clusters, others) = members::candidates(roster, sector);
            {
                let coordinator = &mut voter_state.lock().coordinator;
                coordinator.set_members(clusters, others, now);
                coordinator.set_sectors(roster.sectors.len());
            }
            voter_state.wake();
        }
        self.bump();
    }

    /// Returns a sector's known coordinator with its votes.
    pub(super) fn claim_of(&self, sector: SectorId) -> Option<CoordinatorClaim> {
        let leaders = self.0.leaders.lock();
        leaders.get(sector).map(|known| CoordinatorClaim { coordinator: known.coordinator, votes: known.votes.clone() })
    }

    /// Records a coordinator that a peer reports. Returns `false` if the claim is stale or a majority has not signed it.
    pub(super) fn on_claim(&self, sector: SectorId, claim: &CoordinatorClaim) -> bool {
        if self.coordinator_of(sector) >= Some(claim.coordinator) {
            // A known or older claim cannot replace the coordinator, so its votes need no verification.
            return self.0.leaders.lock().on_claim(sector, claim.coordinator, self.now());
        }
        let roster = self.roster();
        // Hubs are not trusted. A claim for a future generation would outrank the voters that replace them.
        let is_ahead = generation_of(claim.coordinator.term) > members::group_of(&roster, sector).generation;
        if is_ahead && !self.post().control().is_private() {
            return false;
        }
        let voters = members::voter_keys(&roster, sector);
        members::is_elected(claim, sector, self.post().context(), &voters) && self.on_leader(sector, claim)
    }

    /// Records a coordinator whose votes are verified. Returns `false` if the claim is stale.
    pub(super) fn on_leader(&self, sector: SectorId, claim: &CoordinatorClaim) -> bool {
        let coordinator = claim.coordinator;
        let mut leaders = self.0.leaders.lock();
        let before = leaders.get(sector).map(|leading| leading.coordinator);
        let accepted = leaders.on_claim(sector, coordinator, self.now());
        if accepted {
            leaders.set_votes(sector, &claim.votes);
        }
        drop(leaders);
        if accepted && before != Some(coordinator) {
            let term = raft_term_of(coordinator.term);
            tracing::info!(%sector, node = %coordinator.node, term, "sector has a new coordinator");
            self.bump();
        }
        accepted
    }

    /// Records the summary of a coordinator that is already recorded. Returns `false` if it is stale.
    pub(super) fn on_summary(&self, coordinator: Coordinator, summary: SectorSummary) -> bool {
        self.0.leaders.lock().on_summary(coordinator, summary, self.now())
    }

    /// Records whether this node coordinates a sector, and returns the number of sectors that it now coordinates.
    pub(super) fn count_coordinated(&self, sector: SectorId, leads: bool) -> i64 {
        let mut coordinated = self.0.coordinated.lock();
        if leads {
            coordinated.insert(sector);
        } else {
            coordinated.remove(&sector);
        }
        let count = i64::try_from(coordinated.len()).unwrap_or(i64::MAX);
        drop(coordinated);
        self.bump();
        count
    }

    /// Returns the time at which the local replica of a sector was last known to be up to date.
    pub fn refreshed(&self, sector: SectorId) -> Option<TimeUs> {
        self.0.copies.lock().replicas.get(&sector)?.refreshed()
    }

    /// Marks a background request as running until the guard is dropped. Returns `None` if it is already running.
    ///
    /// A guard is needed for cancellation safety: the request's future is dropped if an API client disconnects.
    pub(super) fn begin(&self, sector: SectorId, kind: FetchKind) -> Option<FetchGuard<'_>> {
        let is_new = self.0.copies.lock().fetches_running.insert((sector, kind));
        is_new.then(|| FetchGuard { sectors: self, fetch: (sector, kind) })
    }

    fn publish(&self, copies: &Replicas, sector: SectorId) {
        match copies.replicas.get(&sector) {
            Some(replica) => self.0.registry.publish(replica.registry().view()),
            None => self.0.registry.remove(sector),
        }
        let mut leases = SectorLeases::clone(&self.0.leases.load());
        leases.remove(&sector);
        leases.extend(copies.leases(sector).map(|table| (sector, table.clone())));
        self.0.leases.store(Arc::new(leases));
    }

    fn bump(&self) {
        self.0.changes.send_modify(|count| *count = count.wrapping_add(1));
        self.0.feed_changes.send_replace(());
    }
}

fn new_replica(roster: &Roster, sector: SectorId) -> Replica {
    let mut replica = Replica::new(sector);
    replica.set_registrations(members::registrations(roster, sector));
    replica
}
