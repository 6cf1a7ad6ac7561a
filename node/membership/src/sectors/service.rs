//! Reconciles this node's Raft groups, gossip topics and replicas with the ledger's topology.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mesh30k_consensus::group::GroupId;
use mesh30k_consensus::raft::GroupSet;
use mesh30k_ledger::types::SectorId;
use mesh30k_membership_core::fencing::generation_of;
use mesh30k_membership_core::lead::summary_period_us;
use mesh30k_p2p::Control;
use mesh30k_runtime::raft::RaftRuntime;
use mesh30k_runtime::roster::Roster;
use mesh30k_runtime::{lanes, shared_tick, supervise};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::Instrument as _;

use super::handle::SectorHandle;
use super::replica::Replica;
use super::store::SliStore;
use super::{members, sector_span, voter};
use crate::control::MeshTransport;
use crate::mesh_ledger::MeshLedger;

/// Maximum interval between reconciliations.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Reconciliation interval while one of the node's sectors has no coordinator or has never been
/// fetched.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A replica that has had no update for this long is refreshed from a voter.
const SILENT_AFTER_US: i64 = 10_000_000;
/// Silence timeout before a sector's coordinator is looked up again, in half summary intervals. The
/// interval grows with the number of sectors, so `LEADER_SILENT_MAX_US` caps the timeout.
const LEADER_SILENT_HALVES: i64 = 5;
const LEADER_SILENT_MAX_US: i64 = 60_000_000;
/// Limits on concurrent coordinator lookups: per node, and across all nodes.
///
/// In a large mesh, nodes learn almost all coordinators from gossip. Querying every sector instead
/// would connect every node to every other.
const CONCURRENT_REQUESTS_MAX: usize = 8;
const MESH_REQUESTS_MAX: usize = 64;

/// Time after which an ordinary node looks up a coordinator again, if it still uses that
/// coordinator. It asks its hubs, so it opens no connection and may run more concurrent lookups.
const ORDINARY_SILENT_US: i64 = 5_000_000;
const ORDINARY_REQUESTS_MAX: usize = 32;

/// Dependencies of the sector service.
pub struct SectorParts {
    /// The transport for mesh messages.
    pub transport: MeshTransport,
    /// The Raft groups of this process.
    pub groups: GroupSet<RaftRuntime>,
    pub ledger: Arc<dyn MeshLedger>,
    /// Stops the service when cancelled.
    pub stop: CancellationToken,
    pub is_left_behind: LeftBehind,
    pub sli_store: SliStore,
}

/// Reports whether the chain has upgraded to a protocol version that this node does not support. If
/// so, the node's roster no longer updates.
pub type LeftBehind = Arc<dyn Fn() -> bool + Send + Sync>;

/// The running sector service.
pub struct SectorService {
    handle: SectorHandle,
    groups: GroupSet<RaftRuntime>,
    ledger: Arc<dyn MeshLedger>,
    stop: CancellationToken,
    is_left_behind: LeftBehind,
    seen: Option<Arc<Roster>>,
    voting: BTreeMap<SectorId, GroupId>,
    /// Whether this node was ordinary in the last reconciliation.
    is_ordinary: bool,
    subscribed: BTreeSet<String>,
    /// The running feeds. Dropping a guard stops its feed.
    feeds: BTreeMap<SectorId, DropGuard>,
}

impl SectorService {
    /// Starts the service. It takes its groups and topics from the ledger.
    pub fn start(parts: SectorParts) -> SectorHandle {
        let SectorParts {
            transport,
            groups,
            ledger,
            stop,
            is_left_behind,
            sli_store,
        } = parts;
        let handle = SectorHandle::new(transport, sli_store);
        let service = Self {
            handle: handle.clone(),
            groups,
            ledger,
            stop,
            is_left_behind,
            seen: None,
            voting: BTreeMap::new(),
            is_ordinary: false,
            subscribed: BTreeSet::new(),
            feeds: BTreeMap::new(),
        };
        supervise::spawn_critical("sectors", service.run());
        handle
    }

    async fn run(mut self) {
        let mut finals = self.ledger.finals();
        let control = self.handle.transport().control().clone();
        let mut roles = self.handle.transport().roster().hubs().changes();
        loop {
            self.follow_topology().await;
            self.follow_topics(&control).await;
            self.follow_feeds();
            if !control.is_membership_closed() {
                self.handle.registry().evict();
            }
            self.dial_leads(&control);

            if !self.handle.is_retired() && (self.is_left_behind)() {
                tracing::warn!(
                    "node software is outdated; it will not host agents or lead clusters until it \
                     is upgraded"
                );
                self.handle.retire();
            }

            let is_incomplete = self.refresh_replicas();
            tokio::select! {
                () = self.stop.cancelled() => return,
                Ok(()) = roles.changed() => {}
                changed = finals.changed() => if changed.is_err() { return },
                () = shared_tick::sleep(if is_incomplete { FAST_POLL_INTERVAL } else { POLL_INTERVAL }) => {}
            }
        }
    }

    async fn follow_topology(&mut self) {
        let roster = self.handle.transport().roster().load();
        let before = self.seen.replace(Arc::clone(&roster));
        let is_same = before
            .as_ref()
            .is_some_and(|seen| Arc::ptr_eq(seen, &roster));

        let me = self.handle.transport().me();
        let is_ordinary = self.handle.transport().is_ordinary();
        if std::mem::replace(&mut self.is_ordinary, is_ordinary) != is_ordinary || !is_same {
            self.handle.registry().on_topology(&roster, is_ordinary);
            self.handle.voter_groups().on_topology(&roster);
            self.handle.changes().notify();
        }

        self.leave_groups(&roster).await;
        // Retry groups that failed to start, even if the topology has not changed.
        let missing: Vec<SectorId> = roster
            .sectors_voted_in_by(me)
            .filter(|sector| !self.voting.contains_key(sector))
            .collect();
        for sector in missing {
            match voter::start(
                sector,
                &roster,
                &self.handle,
                &self.groups,
                Arc::clone(&self.ledger),
                self.stop.clone(),
            )
            .await
            {
                Ok(voter_state) => {
                    let (clusters, others) = members::candidates(&roster, sector);
                    voter_state.lock().coordinator.set_members(
                        clusters,
                        others,
                        self.handle.transport().now(),
                    );
                    self.handle.voter_groups().insert(sector, voter_state);
                    self.voting
                        .insert(sector, members::group_of(&roster, sector));
                }
                Err(error) => {
                    tracing::error!(%error, %sector, "cannot start the sector's Raft group")
                }
            }
        }

        if !is_same {
            self.delete_old_groups(&roster, before.as_deref()).await;
        }
    }

    /// Subscribes to the topics of the replicated sectors and, unless this node is ordinary, to the
    /// summaries.
    async fn follow_topics(&mut self, control: &Control) {
        let mut wanted: BTreeSet<String> = self
            .handle
            .registry()
            .kept()
            .into_iter()
            .map(lanes::topic_sector)
            .collect();
        if !self.is_ordinary {
            wanted.insert(lanes::TOPIC_SUMMARY.to_owned());
        }
        // If the command queue is full, the next iteration retries.
        self.subscribed
            .retain(|topic| wanted.contains(topic) || control.unsubscribe(topic).is_err());
        for topic in wanted {
            if !self.subscribed.contains(&topic) && subscribe(control, &topic).await {
                self.subscribed.insert(topic);
            }
        }
    }

    /// Runs one feed for each own sector that this node does not replicate.
    fn follow_feeds(&mut self) {
        let wanted = &self.handle.registry().own() - &self.handle.registry().kept();
        self.feeds.retain(|sector, _| wanted.contains(sector));
        for sector in wanted {
            self.feeds.entry(sector).or_insert_with(|| {
                let feeds = Arc::clone(self.handle.feeds());
                let stop = self.stop.child_token();
                let guard = stop.clone().drop_guard();
                supervise::spawn_critical("sector-feed", async move {
                    tokio::select! {
                        () = stop.cancelled() => {}
                        () = feeds.follow(sector).instrument(sector_span(sector)) => {}
                    }
                });
                guard
            });
        }
    }

    /// Keeps this node connected to its cluster leads, their deputies and its sectors' voters. Each
    /// call keeps those connections from being closed as idle. In a private mesh, all members stay
    /// connected anyway.
    fn dial_leads(&self, control: &Control) {
        let me = self.handle.transport().me();
        let roster = self.handle.transport().roster().load();
        let is_ordinary = self.handle.transport().is_ordinary();
        if control.is_membership_closed() {
            return;
        }

        // The hub service redials the voters of this sector, with backoff.
        let served = if is_ordinary {
            roster.nodes.get(&me).and_then(|node| node.record.sector)
        } else {
            None
        };
        let mut wanted = BTreeSet::new();
        for cluster in roster
            .hosted_by(me)
            .map(|agent| agent.cluster)
            .collect::<BTreeSet<_>>()
        {
            if served != Some(cluster.sector) {
                wanted.extend(members::voters(&roster, cluster.sector));
            }
            let lease = self.handle.leases().lease_of(cluster);
            wanted.extend(
                lease
                    .into_iter()
                    .flat_map(|lease| lease.deputy.into_iter().chain([lease.lead])),
            );
        }

        for peer in wanted
            .into_iter()
            .filter(|node| *node != me)
            .filter_map(|node| roster.peer_of(node))
        {
            // If the command queue is full, the next iteration retries.
            let _ = control.connect(peer);
        }
    }

    /// Leaves the Raft groups in which the ledger no longer lists this node as a voter, or that a
    /// later generation has replaced. Also forgets groups that their voter loop has stopped, so
    /// that they start again.
    async fn leave_groups(&mut self, roster: &Roster) {
        let me = self.handle.transport().me();
        let is_over = |(sector, group): &(SectorId, GroupId)| {
            !members::voters(roster, *sector).contains(&me)
                || members::group_of(roster, *sector) != *group
                || self.groups.get(*group).is_none()
        };
        let left: Vec<(SectorId, GroupId)> =
            self.voting.clone().into_iter().filter(is_over).collect();

        for (sector, group) in left {
            // The only error is that the group has already stopped.
            self.groups.stop(group).await.ok();
            self.handle.voter_groups().remove(sector);
            self.voting.remove(&sector);
            tracing::info!(%sector, %group, "left the sector's Raft group");
        }
    }

    /// Deletes the logs of earlier generations and of groups in which this node was replaced,
    /// including those that ended while it was stopped. A voter that is named again must start with
    /// an empty log: with its old one, it would refuse the memberships that exclude it.
    async fn delete_old_groups(&self, roster: &Roster, before: Option<&Roster>) {
        for record in roster
            .sectors
            .values()
            .filter(|record| record.generation > 0 || record.replaced > 0)
        {
            let old = before.and_then(|before| before.sectors.get(&record.id));
            if old.is_some_and(|old| {
                (old.generation, &old.voters) == (record.generation, &record.voters)
            }) {
                continue;
            }

            let sector = record.id;
            let is_replaced =
                record.replaced > 0 && !record.voters.contains(&self.handle.transport().me());
            let first_kept = GroupId::sector(
                sector.0,
                0,
                record.generation.saturating_add(is_replaced.into()),
            );
            if let Err(error) = self.groups.delete_before(first_kept).await {
                tracing::warn!(%error, %sector, "cannot delete the sector's old Raft logs");
            }
        }
    }

    /// Fetches anything that gossip did not deliver. Returns `true` while essential state is still
    /// missing.
    fn refresh_replicas(&self) -> bool {
        let now = self.handle.transport().now();
        let mut is_incomplete = false;
        let roster = self.handle.transport().roster().load();
        for sector in self
            .handle
            .registry()
            .kept()
            .into_iter()
            .filter(|sector| !self.handle.fetcher().follows_own_voter(*sector))
        {
            let refreshed = self.handle.registry().refreshed(sector);
            let generation = members::group_of(&roster, sector).generation;
            let is_leaderless = self.handle.registry().version(sector).generation() < generation
                || self
                    .handle
                    .coordinators()
                    .get(sector)
                    .is_none_or(|known| generation_of(known.term) < generation);
            is_incomplete |= refreshed.is_none() || is_leaderless;

            let is_stuck = self
                .handle
                .registry()
                .is_public_replica(sector, Replica::is_stuck);
            // A voter gets here only if its Raft group has stopped updating the replica.
            if is_leaderless
                || self.voting.contains_key(&sector)
                || is_stuck
                || refreshed.is_none_or(|at| now.since_us(at) > SILENT_AFTER_US)
            {
                self.handle.fetcher().refresh_soon(sector);
            }
        }

        // For other sectors, wait for summaries unless a caller needs the coordinator now. Querying
        // every sector would connect every node to every other.
        let mut wanted = self.handle.coordinators().take_wanted();
        wanted.retain(|sector| !self.feeds.contains_key(sector));
        is_incomplete |= !wanted.is_empty();
        let sectors: BTreeSet<SectorId> = self
            .handle
            .registry()
            .kept()
            .into_iter()
            .chain(wanted)
            .collect();

        let halves_us =
            (summary_period_us(roster.sectors.len()) / 2).saturating_mul(LEADER_SILENT_HALVES);
        let (silent_us, lookups) = if self.is_ordinary {
            (ORDINARY_SILENT_US, ORDINARY_REQUESTS_MAX)
        } else {
            (
                halves_us.min(LEADER_SILENT_MAX_US),
                concurrent_lookups(roster.nodes.len()),
            )
        };
        let unheard = sectors
            .iter()
            .filter(|sector| roster.sectors.contains_key(*sector))
            .filter(|sector| {
                self.handle
                    .coordinators()
                    .leader_heard(**sector)
                    .is_none_or(|heard| now.since_us(heard) > silent_us)
            });

        for sector in unheard
            .filter(|sector| !self.voting.contains_key(sector))
            .take(lookups)
        {
            let coordinators = Arc::clone(self.handle.coordinators());
            let sector = *sector;
            supervise::spawn("sector-leader", async move {
                coordinators.ask_who_leads(sector).await
            });
        }
        is_incomplete
    }
}

/// Returns the number of concurrent coordinator lookups per node in a mesh of `nodes` nodes.
fn concurrent_lookups(nodes: usize) -> usize {
    (MESH_REQUESTS_MAX / nodes.max(1)).clamp(1, CONCURRENT_REQUESTS_MAX)
}

async fn subscribe(control: &Control, topic: &str) -> bool {
    match control.subscribe(topic).await {
        Ok(()) => true,
        Err(error) => {
            tracing::warn!(%error, topic, "cannot subscribe to topic");
            false
        }
    }
}
