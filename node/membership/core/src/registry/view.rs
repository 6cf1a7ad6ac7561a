//! Immutable registry snapshots. A reader can hold one indefinitely and never waits for a writer.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{AgentId, NodeId, SectorId};
use mesh30k_types::time::MeshTimeUs;
use mesh30k_types::wire::Hlc;

use super::membership::Membership;
use super::rankings::Rankings;
use super::row::Row;
use super::sector_index::SectorIndex;
use super::{Capabilities, NameFilter, Record, Summary};
use crate::agent_state::AgentState;
use crate::fencing::FencingToken;

/// An agent is offline once its host has sent no heartbeat for 30 s (6 heartbeat intervals).
pub const AGENT_OFFLINE_AFTER_US: i64 = 30_000_000;

/// The last committed heartbeat of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostHeartbeat {
    /// Sequence number of the host's newest committed batch.
    pub sequence: u64,
    /// Timestamp of the host's newest committed batch. On a member of a private mesh, it is only a
    /// lower bound while the host's heartbeats are on time.
    pub last_heartbeat: Hlc,
    /// Set if the host announced a graceful shutdown.
    pub left: bool,
}

impl HostHeartbeat {
    /// Returns `true` if the host has neither left nor timed out at `now`. A postdated heartbeat
    /// does not count.
    pub const fn is_live(&self, now: MeshTimeUs) -> bool {
        !self.left
            && now.since_us(self.last_heartbeat.wall).saturating_abs() < AGENT_OFFLINE_AFTER_US
    }
}

/// A host that has left or timed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct GoneHost {
    pub host: NodeId,
    /// Number of the host's agents in the sector.
    pub agents: u32,
    pub last_heartbeat: MeshTimeUs,
}

/// A snapshot of one sector at one log position. Unchanged records are shared with the previous
/// view.
#[derive(Clone, Debug)]
pub struct SectorView {
    pub(super) sector: SectorId,
    pub(super) version: FencingToken,
    pub(super) membership: Arc<Membership>,
    /// Records sorted by agent id. [`Membership`] maps an agent to its index.
    pub(super) records: Vec<Arc<Record>>,
    /// The filterable fields of each record, in the same order as `records`.
    pub(super) rows: Vec<Row>,
    pub(super) rankings: Rankings,
    /// Hosts sorted by id.
    pub(super) hosts: Vec<(NodeId, HostHeartbeat)>,
    /// Number of registered agents without a report, by cluster index.
    pub(super) unreported: Arc<BTreeMap<u32, u32>>,
}

/// A snapshot of every sector whose agents this node tracks. Each sector has its own log position.
#[derive(Clone, Debug, Default)]
pub struct RegistryView {
    sectors: BTreeMap<SectorId, Arc<SectorView>>,
    places: Arc<SectorIndex>,
}

impl SectorView {
    /// Creates an empty view of a sector.
    pub fn empty(sector: SectorId) -> Self {
        Self {
            sector,
            version: FencingToken::NONE,
            membership: Arc::default(),
            records: Vec::new(),
            rows: Vec::new(),
            rankings: Rankings::default(),
            hosts: Vec::new(),
            unreported: Arc::default(),
        }
    }

    pub const fn sector(&self) -> SectorId {
        self.sector
    }

    /// Returns the log position that this view reflects.
    pub const fn version(&self) -> FencingToken {
        self.version
    }

    /// Returns the record of an agent.
    pub fn get(&self, agent: AgentId) -> Option<&Arc<Record>> {
        self.records.get(self.membership.slot(agent)?)
    }

    /// Iterates over all reported agents, sorted by id.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Record>> {
        self.records.iter()
    }

    /// Returns the last heartbeat of `host`.
    pub fn host(&self, host: NodeId) -> Option<&HostHeartbeat> {
        self.hosts
            .get(self.host_index(host)?)
            .map(|(_, heartbeat)| heartbeat)
    }

    /// Iterates over all hosts that have sent a heartbeat, sorted by id.
    pub fn hosts(&self) -> impl Iterator<Item = (NodeId, &HostHeartbeat)> {
        self.hosts
            .iter()
            .map(|(host, heartbeat)| (*host, heartbeat))
    }

    /// Returns the hosts that have left or timed out at `now`, sorted by id. Hosts that never sent
    /// a heartbeat are not included.
    pub fn gone(&self, now: MeshTimeUs) -> Vec<GoneHost> {
        let silent = self
            .hosts()
            .filter(|(_, heartbeat)| !heartbeat.is_live(now));
        let mut gone: BTreeMap<NodeId, GoneHost> = silent
            .map(|(host, heartbeat)| {
                (
                    host,
                    GoneHost {
                        host,
                        agents: 0,
                        last_heartbeat: heartbeat.last_heartbeat.wall,
                    },
                )
            })
            .collect();
        if !gone.is_empty() {
            for record in &self.records {
                gone.entry(record.host)
                    .and_modify(|host| host.agents = host.agents.saturating_add(1));
            }
        }
        gone.into_values().collect()
    }

    /// Returns an agent's state at `now`: offline if its host has left or timed out, otherwise the
    /// state in `record`.
    pub fn state(&self, record: &Record, now: MeshTimeUs) -> AgentState {
        if self
            .host(record.host)
            .is_some_and(|heartbeat| heartbeat.is_live(now))
        {
            record.state
        } else {
            AgentState::Offline
        }
    }

    pub(super) fn host_index(&self, host: NodeId) -> Option<usize> {
        self.hosts
            .binary_search_by_key(&host, |(known, _)| *known)
            .ok()
    }

    /// Returns the state of a row's agent, like [`Self::state`].
    pub(super) fn row_state(&self, row: &Row, now: MeshTimeUs) -> AgentState {
        let heartbeat = self
            .hosts
            .get(row.host as usize)
            .map(|(_, heartbeat)| heartbeat);
        if heartbeat.is_some_and(|heartbeat| heartbeat.is_live(now)) {
            row.state
        } else {
            AgentState::Offline
        }
    }

    /// Iterates over all records with their states at `now`.
    fn with_states(&self, now: MeshTimeUs) -> impl Iterator<Item = (&Arc<Record>, AgentState)> {
        self.records
            .iter()
            .zip(&self.rows)
            .map(move |(record, row)| (record, self.row_state(row, now)))
    }

    /// Returns the union of two partial views of one sector, with the newest report of each agent
    /// and host.
    ///
    /// On a tie, this view's record is kept. The result has no log position, and counts no
    /// unreported agents.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        let mut records: Vec<_> = self.records.iter().chain(&other.records).cloned().collect();
        records.sort_by_key(|record| (record.agent, Reverse(record.version)));
        records.dedup_by_key(|record| record.agent);

        let mut hosts: Vec<_> = self.hosts.iter().chain(&other.hosts).copied().collect();
        hosts.sort_by_key(|(host, heartbeat)| (*host, Reverse(heartbeat.sequence)));
        hosts.dedup_by_key(|(host, _)| *host);

        let mut view = Self {
            records,
            hosts,
            ..Self::empty(self.sector)
        };
        view.rebuild_indexes();
        view
    }

    /// Returns the data that a sector summary advertises to searches: the names of all agents, and
    /// the capabilities of those online at `now`.
    pub fn advertised(&self, now: MeshTimeUs) -> (NameFilter, Capabilities) {
        let online = self
            .with_states(now)
            .filter(|(_, state)| *state != AgentState::Offline);
        let capabilities = online.fold(Capabilities(0), |union, (record, _)| {
            union.union(record.capabilities)
        });
        (
            self.records
                .iter()
                .filter_map(|record| record.name)
                .collect(),
            capabilities,
        )
    }

    /// Returns the statistics of each cluster at `now`, keyed by cluster index.
    pub fn cluster_summaries(&self, now: MeshTimeUs) -> BTreeMap<u32, Summary> {
        let mut clusters: BTreeMap<u32, Summary> = BTreeMap::new();
        for (record, state) in self.with_states(now) {
            clusters
                .entry(record.cluster.index)
                .or_default()
                .add(record, state);
        }
        for (cluster, agents) in self.unreported.iter() {
            clusters
                .entry(*cluster)
                .or_default()
                .add_unreported(*agents);
        }
        clusters
    }

    /// Returns the statistics of the sector at `now`.
    pub fn summary(&self, now: MeshTimeUs) -> Summary {
        let mut sum = Summary::default();
        for (record, state) in self.with_states(now) {
            sum.add(record, state);
        }
        for agents in self.unreported.values() {
            sum.add_unreported(*agents);
        }
        sum
    }
}

impl RegistryView {
    /// Creates a view without sectors.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a copy with one sector replaced and the others shared. Ignores a sector view that is
    /// older than the current one.
    #[must_use]
    pub fn with_sector(&self, sector: Arc<SectorView>) -> Self {
        let old = self.sectors.get(&sector.sector);
        if old.is_some_and(|old| old.version > sector.version) {
            return self.clone();
        }
        let is_same = old.is_some_and(|old| Arc::ptr_eq(&old.membership, &sector.membership));
        let places = if is_same {
            Arc::clone(&self.places)
        } else {
            Arc::new(self.places.with_sector(&sector))
        };
        let mut sectors = self.sectors.clone();
        sectors.insert(sector.sector, sector);
        Self { sectors, places }
    }

    /// Returns a copy without `sector`.
    #[must_use]
    pub fn without_sector(&self, sector: SectorId) -> Self {
        let mut sectors = self.sectors.clone();
        sectors.remove(&sector);
        Self {
            sectors,
            places: Arc::new(self.places.with_sector(&SectorView::empty(sector))),
        }
    }

    /// Returns the view of one sector.
    pub fn sector(&self, sector: SectorId) -> Option<&Arc<SectorView>> {
        self.sectors.get(&sector)
    }

    /// Iterates over all sectors, sorted by id.
    pub fn sectors(&self) -> impl Iterator<Item = &Arc<SectorView>> {
        self.sectors.values()
    }

    /// Looks up an agent in all sectors.
    pub fn get(&self, agent: AgentId) -> Option<&Arc<Record>> {
        self.places
            .of(agent)
            .find_map(|sector| self.sectors.get(&sector)?.get(agent))
    }

    /// Returns the state of an agent at `now`.
    pub fn state(&self, agent: AgentId, now: MeshTimeUs) -> Option<AgentState> {
        let record = self.get(agent)?;
        self.sectors
            .get(&record.cluster.sector)
            .map(|sector| sector.state(record, now))
    }

    /// Returns the statistics of all sectors in this view at `now`.
    pub fn summary(&self, now: MeshTimeUs) -> Summary {
        let mut sum = Summary::default();
        for sector in self.sectors.values() {
            sum.merge(&sector.summary(now));
        }
        sum
    }
}
