//! Both sides of an agent search in a large mesh.
//!
//! A hub chooses sectors by their summaries, and a voter of each sector returns the heartbeats of a
//! few hosts. Neither is trusted: the requester verifies the hosts' signatures, and asks the next
//! voter until it has a live host. An exhaustive search merges the answers of all hubs and voters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::stream::{self, StreamExt as _};
use mesh30k_ledger::types::{NodeId, SectorId};
use mesh30k_membership_core::fencing::FencingToken;
use mesh30k_membership_core::heartbeat::{MAX_BATCH_BYTES, MAX_LIVE_BATCHES};
use mesh30k_membership_core::lead::SectorDelta;
use mesh30k_membership_core::registry::{
    Breadth, FEW_SECTORS, RegistryView, Search, SectorSummary, SectorView, Summary,
};
use tokio::time::{Instant, timeout_at};

use super::coordinators::Coordinators;
use super::hedged::first_success;
use super::members;
use super::registry::LocalRegistry;
use super::replica::{Replica, Trust};
use super::search_cache::SearchCache;
use super::voter_groups::VoterGroups;
use crate::control::{FindHosts, FindSectors, GetTotals, MeshTransport};

/// How long a narrow search waits for the other sectors once one has returned hosts.
const STRAGGLER_WAIT: Duration = Duration::from_millis(600);
/// Maximum number of sectors asked concurrently.
const SECTORS_AT_ONCE: usize = 16;
/// Maximum number of hosts listed in a request. The requester applies a longer list itself.
const LISTED_HOSTS_MAX: usize = 1_024;

/// Searches the mesh for hosts, and answers the searches of peers.
pub(crate) struct HostSearch {
    transport: MeshTransport,
    registry: Arc<LocalRegistry>,
    coordinators: Arc<Coordinators>,
    voter_groups: Arc<VoterGroups>,
    cache: SearchCache,
}

impl HostSearch {
    pub(super) fn new(
        transport: MeshTransport,
        registry: Arc<LocalRegistry>,
        coordinators: Arc<Coordinators>,
        voter_groups: Arc<VoterGroups>,
    ) -> Self {
        Self {
            transport,
            registry,
            coordinators,
            voter_groups,
            cache: SearchCache::default(),
        }
    }

    /// Returns a partial registry with the matching hosts of the sectors that `breadth` covers.
    ///
    /// The result is cached for a few seconds.
    pub(crate) async fn find(&self, search: &Search, breadth: Breadth) -> Arc<RegistryView> {
        self.cache
            .get(
                self.transport.clock(),
                search,
                breadth,
                Box::pin(self.ask_sectors(search, breadth)),
            )
            .await
    }

    async fn ask_sectors(&self, search: &Search, breadth: Breadth) -> RegistryView {
        let sectors = self.sectors_to_ask(search, breadth).await;
        let hosts = search
            .hosts
            .as_ref()
            .filter(|hosts| hosts.len() <= LISTED_HOSTS_MAX)
            .cloned();
        let search = &Search {
            query: search.query.clone(),
            name: search.name,
            hosts,
        };

        let asks: Vec<_> = sectors
            .into_iter()
            .map(|sector| self.hosts_of(sector, search, breadth))
            .collect();
        let mut views = stream::iter(asks).buffer_unordered(SECTORS_AT_ONCE);

        // A search by name waits for all sectors, so that the fastest sector cannot decide which
        // owner a name means.
        let skips_stragglers = breadth == Breadth::Narrow && search.name.is_none();
        let mut registry = RegistryView::new();
        let mut deadline: Option<Instant> = None;
        loop {
            let next = match deadline {
                Some(deadline) => timeout_at(deadline, views.next()).await.ok().flatten(),
                None => views.next().await,
            };
            let Some(view) = next else { return registry };
            if let Some(view) = view {
                registry = registry.with_sector(view);
                if skips_stragglers && deadline.is_none() {
                    deadline = Some(Instant::now() + STRAGGLER_WAIT);
                }
            }
        }
    }

    /// Returns the statistics of the sectors that have a recent summary. An ordinary node asks a
    /// hub for them.
    pub(crate) async fn totals(&self) -> BTreeMap<SectorId, Summary> {
        let totals = OnceLock::new();
        let ask = |hub| {
            let totals = &totals;
            async move {
                let answer = self.transport.ask(hub, GetTotals).await;
                let Ok(answer) = answer.inspect_err(log_request_failure) else {
                    return false;
                };
                !answer.is_empty() && totals.set(answer).is_ok()
            }
        };
        first_success(self.transport.roster().hubs().nodes(), ask).await;
        totals
            .into_inner()
            .unwrap_or_else(|| self.own_totals())
            .into_iter()
            .collect()
    }

    async fn sectors_to_ask(&self, search: &Search, breadth: Breadth) -> Vec<SectorId> {
        let roster = self.transport.roster().load();
        let requester = self.transport.me();
        let limit = breadth.sectors_max();

        // If the search names its sectors or hosts, or the mesh has few sectors, no hub is needed.
        let only = search
            .query
            .cluster
            .map(|cluster| cluster.sector)
            .or(search.query.sector);
        let named: Option<BTreeSet<SectorId>> = match (only, &search.hosts) {
            (Some(sector), _) => Some([sector].into()),
            (None, Some(hosts)) => Some(
                hosts
                    .iter()
                    .flat_map(|host| roster.hosted_by(*host))
                    .map(|agent| agent.cluster.sector)
                    .collect(),
            ),
            (None, None) if roster.sectors.len() <= FEW_SECTORS => {
                Some(roster.sectors.keys().copied().collect())
            }
            (None, None) => None,
        };
        if let Some(named) = named {
            let limit = (limit as usize).max(FEW_SECTORS);
            return search.choose_sectors(
                named.into_iter().map(|sector| (sector, None)),
                (requester, None),
                limit,
            );
        }

        let hubs = self.transport.roster().hubs().nodes();
        let chosen = parking_lot::Mutex::new(Vec::new());
        let has_answer = OnceLock::new();
        let ask = |hub| {
            let chosen = &chosen;
            let has_answer = &has_answer;
            async move {
                let request = FindSectors {
                    search: search.clone(),
                    requester,
                    limit,
                };
                let answer = self.transport.ask(hub, request).await;
                let Ok(sectors) = answer.inspect_err(log_request_failure) else {
                    return false;
                };
                has_answer.get_or_init(|| ());
                let mut chosen = chosen.lock();
                chosen.extend(sectors);
                // An exhaustive search joins the answers of all hubs, so that one hub cannot hide a
                // sector.
                !chosen.is_empty() && breadth != Breadth::Exhaustive
            }
        };
        first_success(hubs, ask).await;

        if has_answer.get().is_none() {
            return self.choose_sectors(search, requester, limit);
        }

        let chosen = chosen.into_inner();
        let mut seen = BTreeSet::new();
        let distinct = chosen
            .into_iter()
            .filter(|sector| roster.sectors.contains_key(sector) && seen.insert(*sector));
        distinct.take(limit as usize).collect()
    }

    /// Returns a view with the matching hosts of one sector, or `None` if no voter returns any.
    async fn hosts_of(
        &self,
        sector: SectorId,
        search: &Search,
        breadth: Breadth,
    ) -> Option<Arc<SectorView>> {
        let requester = self.transport.me();
        let limit = breadth.hosts_max();

        // A voter of the sector looks at its own registry first.
        let own = self
            .voter_groups
            .state(sector)
            .and_then(|_| self.matching_hosts(sector, search, requester, limit));
        let own = own.and_then(|delta| self.view_of(delta, Trust::OwnVoter));
        let suffices = |view: &Arc<SectorView>| {
            breadth != Breadth::Exhaustive
                && !search
                    .confirmed_hosts(view, self.transport.now())
                    .is_empty()
        };
        if own.as_ref().is_some_and(suffices) {
            return own;
        }

        let merged = parking_lot::Mutex::new(own);
        let ask = |voter| {
            let merged = &merged;
            let suffices = &suffices;
            async move {
                let request = FindHosts {
                    sector,
                    search: search.clone(),
                    requester,
                    limit,
                };
                let answer = self.transport.ask(voter, request).await;
                let Ok(Some(mut delta)) = answer.inspect_err(log_request_failure) else {
                    return false;
                };
                if delta.sector != sector {
                    return false;
                }

                let mut merged = merged.lock();
                delta
                    .batches
                    .truncate((limit as usize).saturating_mul(MAX_LIVE_BATCHES));
                // Voters mostly return the same hosts, whose signatures need not be verified again.
                let verified = merged
                    .as_ref()
                    .map(|view| search.confirmed_hosts(view, self.transport.now()))
                    .unwrap_or_default();
                delta
                    .batches
                    .retain(|committed| !verified.contains(&committed.signed.batch.host));

                let host_key = |host| self.transport.host_key(host);
                let trust = Trust::Checked {
                    context: self.transport.context(),
                    host_key: &host_key,
                };
                let Some(view) = self.view_of(delta, trust) else {
                    return false;
                };
                let union = merged
                    .as_ref()
                    .map(|earlier| Arc::new(earlier.union(&view)));
                suffices(merged.insert(union.unwrap_or(view)))
            }
        };

        first_success(self.coordinators.voters_to_query(sector), ask).await;
        merged.into_inner()
    }

    /// Builds a view of only the hosts in `delta`. Returns `None` if it has no valid report.
    fn view_of(&self, mut delta: SectorDelta, trust: Trust<'_>) -> Option<Arc<SectorView>> {
        let roster = self.transport.roster().load();
        let mut replica = Replica::new(delta.sector);

        delta
            .batches
            .retain(|committed| roster.peer_of(committed.signed.batch.host).is_some());
        let hosts: BTreeSet<NodeId> = delta
            .batches
            .iter()
            .map(|committed| committed.signed.batch.host)
            .collect();
        let agents = hosts.into_iter().flat_map(|host| roster.hosted_by(host));
        replica.set_registrations(
            agents
                .filter_map(|agent| members::registration(&roster, agent))
                .collect(),
        );

        replica.follow(delta, trust, self.transport.now()).ok()?;
        let view = replica.registry().view();
        view.iter().next().is_some().then(|| Arc::clone(view))
    }

    /// Returns the heartbeats of up to `limit` matching hosts, as far as they fit in one message.
    pub(crate) fn matching_hosts(
        &self,
        sector: SectorId,
        search: &Search,
        requester: NodeId,
        limit: u32,
    ) -> Option<SectorDelta> {
        let from = FencingToken::NONE;
        // Only pointers are copied under the lock, which the heartbeat path needs too.
        let (view, batches, quarantine) = {
            let copies = self.registry.copies();
            let registry = copies
                .replicas
                .get(&sector)
                .filter(|replica| replica.refreshed().is_some())?
                .registry();
            (
                Arc::clone(registry.view()),
                registry.since(from),
                registry.quarantine().after(from),
            )
        };

        let to = view.version();
        let registry = RegistryView::new().with_sector(view);
        let chosen =
            search.choose_hosts(&registry, requester, limit as usize, self.transport.now());

        // Keep the best hosts whose heartbeats fit in one message, but at least one.
        let mut sizes: BTreeMap<NodeId, usize> = chosen.iter().map(|host| (*host, 0)).collect();
        for committed in &batches {
            if let Some(size) = sizes.get_mut(&committed.signed.batch.host) {
                *size += borsh::object_length(&**committed).unwrap_or(0);
            }
        }
        let mut hosts = BTreeSet::new();
        let mut bytes = 0;
        for host in chosen {
            bytes += sizes.get(&host).copied().unwrap_or(0);
            if bytes > MAX_BATCH_BYTES && !hosts.is_empty() {
                break;
            }
            hosts.insert(host);
        }

        let batches = batches
            .iter()
            .filter(|committed| hosts.contains(&committed.signed.batch.host));
        let batches = batches.map(|committed| (**committed).clone()).collect();
        Some(SectorDelta {
            sector,
            from,
            to,
            batches,
            leases: Vec::new(),
            quarantine,
        })
    }

    pub(crate) fn choose_sectors(
        &self,
        search: &Search,
        requester: NodeId,
        limit: u32,
    ) -> Vec<SectorId> {
        let own = self
            .transport
            .roster()
            .load()
            .nodes
            .get(&requester)
            .and_then(|node| node.record.sector);
        let summaries = self.recent_summaries();
        let sectors = summaries
            .iter()
            .map(|(sector, summary)| (*sector, summary.as_deref()));
        search.choose_sectors(sectors, (requester, own), limit as usize)
    }

    pub(crate) fn own_totals(&self) -> Vec<(SectorId, Summary)> {
        self.recent_summaries()
            .into_iter()
            .filter_map(|(sector, summary)| Some((sector, summary?.total())))
            .collect()
    }

    /// Returns every sector, with its summary if that is recent.
    fn recent_summaries(&self) -> Vec<(SectorId, Option<Arc<SectorSummary>>)> {
        self.transport
            .roster()
            .load()
            .sectors
            .keys()
            .map(|sector| (*sector, self.coordinators.recent_summary(*sector)))
            .collect()
    }
}

fn log_request_failure(error: &crate::control::ControlRequestError) {
    tracing::debug!(%error, "search request failed");
}
