//! Status listings of the mesh: the topology tree and the agent list.

use std::collections::BTreeSet;

use mesh30k_api::mesh::{AgentRow, ClusterRow, MeshTree, SectorRow};
use mesh30k_arrival::is_emulated;
use mesh30k_ledger::features::topology::{AgentRecord, SectorRecord};
use mesh30k_ledger::types::{AgentClass, AgentId, Capabilities, ClusterId, NodeId, SectorId};
use mesh30k_membership_core::agent_state::AgentState;
use mesh30k_membership_core::fencing::raft_term_of;
use mesh30k_membership_core::freeze::FreezeView;
use mesh30k_runtime::roster::Roster;
use mesh30k_types::time::TimeUs;

use super::handle::MeshHandle;

/// A filter for listing agents.
#[derive(Clone, Debug, Default)]
pub struct AgentFilter {
    /// Only agents in this sector.
    pub sector: Option<SectorId>,
    pub cluster: Option<ClusterId>,
    /// Only agents on this host.
    pub node: Option<NodeId>,
    pub agent: Option<AgentId>,
    /// Only agents of this class.
    pub class: Option<AgentClass>,
    /// Only agents in this registry state (`active`, `offline`, ..., or `unreported`).
    pub state: Option<String>,
    /// Maximum number of rows, or `None` for no limit.
    pub limit: Option<usize>,
}

/// The state name for an agent without a report from its host.
const UNREPORTED: &str = "unreported";

pub(super) const fn state_name(state: AgentState) -> &'static str {
    match state {
        AgentState::Active => "active",
        AgentState::Degraded => "degraded",
        AgentState::Offline => "offline",
        AgentState::Quarantined => "quarantined",
        AgentState::Frozen => "frozen",
    }
}

impl MeshHandle {
    /// Returns the tree of the whole mesh. Sectors that this node does not replicate are fetched
    /// from their voters first, so the cost grows with the mesh.
    pub async fn tree(&self) -> MeshTree {
        self.refresh(|_| true).await;
        self.tree_now()
    }

    /// Returns the tree from local state, without contacting other nodes.
    pub fn tree_now(&self) -> MeshTree {
        let roster = self.roster();
        let now = self.now();
        let sectors = roster
            .sectors
            .values()
            .map(|record| self.sector_row(&roster, record, now))
            .collect();
        MeshTree {
            sectors,
            ..MeshTree::default()
        }
    }

    /// Lists the agents in the whole mesh that match `filter`, sorted by id. Fetches only their
    /// sectors. Detached ids are left out.
    pub async fn agents(&self, filter: &AgentFilter) -> Vec<AgentRow> {
        let roster = self.roster();
        let wanted = roster.agents.values().filter(|agent| {
            filter
                .sector
                .is_none_or(|sector| agent.cluster.sector == sector)
                && filter
                    .cluster
                    .is_none_or(|cluster| agent.cluster == cluster)
                && filter.node.is_none_or(|node| agent.node == node)
                && filter.agent.is_none_or(|id| agent.id == id)
                && filter.class.is_none_or(|class| agent.class == class)
        });

        // The state is known only after fetching, so a filter on it needs every agent's sector.
        let limit = match filter.limit {
            Some(limit) if filter.state.is_none() => limit,
            _ => usize::MAX,
        };
        // Take enough agents to fill `limit` rows. An attached agent may turn out to be detached,
        // so only the other agents count towards the limit.
        let certain = wanted
            .clone()
            .enumerate()
            .filter(|(_, agent)| !agent.capabilities.contains(Capabilities::ATTACHED));
        let needed = certain
            .map(|(place, _)| place)
            .nth(limit)
            .unwrap_or(usize::MAX);
        let wanted: Vec<AgentRecord> = wanted.take(needed).copied().collect();

        let sectors: BTreeSet<SectorId> = wanted.iter().map(|agent| agent.cluster.sector).collect();
        self.refresh(|sector| sectors.contains(&sector)).await;

        let now = self.now();
        let freezes = self.freezes().view();
        let rows = wanted
            .iter()
            .filter(|agent| !self.is_detached(agent))
            .map(|agent| self.agent_row(agent, &freezes, now));
        let rows = rows.filter(|row| {
            filter
                .state
                .as_ref()
                .is_none_or(|state| *state == row.state)
        });
        rows.take(filter.limit.unwrap_or(usize::MAX)).collect()
    }

    /// Returns the ids of detached agents, which are free for reuse, according to local state.
    pub fn detached(&self, roster: &Roster) -> BTreeSet<AgentId> {
        roster
            .agents
            .values()
            .filter(|agent| self.is_detached(agent))
            .map(|agent| agent.id)
            .collect()
    }

    fn is_detached(&self, agent: &AgentRecord) -> bool {
        agent.capabilities.contains(Capabilities::ATTACHED)
            && self
                .sectors()
                .registry()
                .view(agent.cluster.sector)
                .get(agent.id)
                .is_some_and(|record| record.is_vacant())
    }

    fn sector_row(&self, roster: &Roster, record: &SectorRecord, now: TimeUs) -> SectorRow {
        let sector = record.id;
        let view = self.sectors().registry().view(sector);
        let active = view
            .iter()
            .filter(|agent| view.state(agent, now) == AgentState::Active)
            .count();
        let coordinator = self.sectors().coordinators().find(sector);

        let clusters = roster.clusters_of(sector);
        let rows = clusters.map(|cluster| ClusterRow {
            cluster: cluster.id,
            lead: self
                .sectors()
                .leases()
                .lead_of(cluster.id, now)
                .map(|(node, _)| node),
            deputy: self
                .sectors()
                .leases()
                .lease_of(cluster.id)
                .and_then(|lease| lease.deputy),
            agents: cluster.agents.len(),
        });

        SectorRow {
            sector,
            voters: record.voters.clone(),
            coordinator: coordinator.map(|coordinator| coordinator.node),
            term: coordinator.map_or(0, |coordinator| raft_term_of(coordinator.term)),
            agents: usize::try_from(record.agents).unwrap_or(usize::MAX),
            active,
            clusters: rows.collect(),
        }
    }

    fn agent_row(&self, agent: &AgentRecord, freezes: &FreezeView, now: TimeUs) -> AgentRow {
        let view = self.sectors().registry().view(agent.cluster.sector);
        let record = view.get(agent.id);
        AgentRow {
            agent: agent.id,
            name: record.and_then(|record| record.name),
            class: agent.class,
            host: agent.node,
            cluster: agent.cluster,
            score: record.map(|record| u32::from(record.score)),
            one_way_us_p50: record.map(|record| record.impedance.one_way_p50_us),
            processing_us_p50: record.map(|record| record.impedance.processing_p50_us),
            load: record.map(|record| record.impedance.load),
            state: record
                .map_or(UNREPORTED, |record| state_name(view.state(record, now)))
                .to_owned(),
            frozen: freezes.is_stopped(agent.id, agent.capabilities, agent.cluster, now),
            emulated: is_emulated(agent),
        }
    }
}
