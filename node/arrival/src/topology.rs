//! Roster queries for the event tree: agents by cluster, and the agents that an event selects.
//! Sans-IO.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mesh30k_arrival_core::event::{AgentLink, ClassSet, Enrolment, Event, class_index};
use mesh30k_ledger::features::topology::AgentRecord;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::{AgentId, ClusterId, NodeId, Scope, SectorId};
use mesh30k_runtime::roster::Roster;

use super::refusal::EventError;

/// The tree level at which enrolled agents are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Level {
    /// Per sector, for an orchestrator.
    Sectors,
    /// Per cluster of one sector, for its coordinator.
    ClustersOf(SectorId),
}

/// A filter that selects agents by sector, class, capabilities or id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selection {
    /// A single sector, or `None` for the whole mesh.
    pub sector: Option<SectorId>,
    pub classes: ClassSet,
    /// Capability bits that every selected agent must have.
    pub capabilities: u64,
    /// Agent ids in ascending order. Empty means no restriction.
    pub agents: Vec<AgentId>,
}

impl Default for Selection {
    /// Selects all non-human agents in the whole mesh.
    fn default() -> Self {
        Self {
            sector: None,
            classes: ClassSet::MACHINES,
            capabilities: 0,
            agents: Vec::new(),
        }
    }
}

/// A roster snapshot from the point of view of one node.
#[derive(Clone, Default)]
pub(super) struct Topology {
    roster: Arc<Roster>,
    kept: BTreeSet<SectorId>,
}

impl Topology {
    /// Creates the topology as seen by node `me`.
    pub(super) fn new(roster: Arc<Roster>, me: NodeId) -> Self {
        let kept = roster.sectors_replicated_by(me);
        Self { roster, kept }
    }

    /// Returns the sectors where this node hosts agents or votes.
    pub(super) const fn kept(&self) -> &BTreeSet<SectorId> {
        &self.kept
    }

    /// Returns whether this topology was built from the same `roster` snapshot.
    pub(super) fn is_of(&self, roster: &Arc<Roster>) -> bool {
        Arc::ptr_eq(&self.roster, roster)
    }

    pub(super) fn roster(&self) -> &Roster {
        &self.roster
    }

    /// Returns the agents of a cluster.
    pub(super) fn agents_of(&self, cluster: ClusterId) -> Vec<AgentLink> {
        self.records_of(cluster).map(link_of).collect()
    }

    pub(super) fn has_agents(&self, cluster: ClusterId) -> bool {
        self.records_of(cluster).next().is_some()
    }

    /// Returns the number of machine (non-human) agents in a sector.
    pub(super) fn machines_of(&self, sector: SectorId) -> u32 {
        let agents = self
            .roster
            .clusters_of(sector)
            .flat_map(|cluster| self.records_of(cluster.id));
        let machines = agents
            .filter(|agent| ClassSet::MACHINES.contains(agent.class))
            .count();
        u32::try_from(machines).unwrap_or(u32::MAX)
    }

    pub(super) fn records_of(&self, cluster: ClusterId) -> impl Iterator<Item = &AgentRecord> {
        let agents = self
            .roster
            .clusters
            .get(&cluster)
            .map(|record| record.agents.as_slice())
            .unwrap_or_default();
        agents
            .iter()
            .filter_map(|agent| self.roster.agents.get(agent))
    }

    pub(super) fn has_node(&self, node: NodeId) -> bool {
        self.roster.nodes.contains_key(&node)
    }

    pub(super) fn host_key(&self, node: NodeId) -> Option<PublicKey> {
        self.roster
            .nodes
            .get(&node)
            .map(|known| known.record.host_key)
    }

    pub(super) fn is_voter(&self, node: NodeId, sector: SectorId) -> bool {
        self.roster
            .sectors
            .get(&sector)
            .is_some_and(|record| record.voters.contains(&node))
    }

    /// Returns whether the node is eligible to lead the cluster: it belongs to the sector, votes in
    /// it, or hosts one of the cluster's agents. The cluster must be in the roster.
    pub(super) fn may_lead(&self, node: NodeId, cluster: ClusterId) -> bool {
        // Hosts and coordinators keep state for each cluster, so an invented one is refused.
        if !self.roster.clusters.contains_key(&cluster) {
            return false;
        }
        let record = self.roster.sectors.get(&cluster.sector);
        record.is_some_and(|record| record.nodes.contains(&node) || record.voters.contains(&node))
            || self.records_of(cluster).any(|agent| agent.node == node)
    }

    /// Returns an agent's cluster, if the agent is in the roster.
    pub(super) fn cluster_of(&self, agent: AgentId) -> Option<ClusterId> {
        self.roster.agents.get(&agent).map(|record| record.cluster)
    }

    /// Returns the agents that match a selection.
    pub(super) fn matching<'a>(
        &'a self,
        wanted: &'a Selection,
    ) -> impl Iterator<Item = &'a AgentRecord> {
        let named = wanted
            .agents
            .iter()
            .filter_map(|agent| self.roster.agents.get(agent));
        let all = self
            .roster
            .agents
            .values()
            .filter(|_| wanted.agents.is_empty());
        named.chain(all).filter(|a| {
            wanted.classes.contains(a.class)
                && a.capabilities.0 & wanted.capabilities == wanted.capabilities
                && wanted
                    .sector
                    .is_none_or(|sector| sector == a.cluster.sector)
        })
    }

    /// Checks that all named agents are on the ledger.
    pub(super) fn check_named(&self, agents: &[AgentId]) -> Result<(), EventError> {
        let mut unknown = agents
            .iter()
            .filter(|agent| self.roster.agents.get(agent).is_none());
        match unknown.next() {
            Some(first) => {
                let unknown = (unknown.count() as u64).saturating_add(1);
                Err(EventError::UnknownAgents {
                    first: *first,
                    unknown,
                })
            }
            None => Ok(()),
        }
    }

    /// Returns the selection's sector if it specifies one. Otherwise returns the sector that
    /// contains all of `agents`, if there is one.
    pub(super) fn sector_of_selection(
        &self,
        selection: &Selection,
        agents: &[AgentId],
    ) -> Option<SectorId> {
        selection.sector.or_else(|| self.only_sector(agents))
    }

    /// Returns the sector of a single-sector event, or `None` if the event may span several.
    pub(super) fn sector_of(&self, event: &Event) -> Option<SectorId> {
        match event.scope {
            Scope::Global => self.only_sector(&event.agents),
            Scope::Sector(sector) => Some(sector),
            Scope::Cluster(cluster) => Some(cluster.sector),
            Scope::Agent(agent) => self.cluster_of(agent).map(|cluster| cluster.sector),
        }
    }

    /// Returns the single sector that contains all of `agents`, or `None` if they span several or
    /// the list is empty.
    fn only_sector(&self, agents: &[AgentId]) -> Option<SectorId> {
        let mut sectors = agents
            .iter()
            .filter_map(|agent| self.cluster_of(*agent))
            .map(|cluster| cluster.sector);
        let first = sectors.next()?;
        sectors.all(|sector| sector == first).then_some(first)
    }

    /// Returns the agents that an event selects.
    pub(super) fn selected<'a>(
        &'a self,
        event: &'a Event,
    ) -> impl Iterator<Item = &'a AgentRecord> {
        self.roster
            .agents
            .values()
            .filter(|a| event.selects(a.id, a.class, a.capabilities.0, a.cluster))
    }

    /// Returns the agents that an event selects in one sector. It reads only that sector, so that a
    /// coordinator's cost per event does not grow with the mesh.
    fn selected_in<'a>(
        &'a self,
        event: &'a Event,
        sector: SectorId,
    ) -> impl Iterator<Item = &'a AgentRecord> {
        let agents = self
            .roster
            .clusters_of(sector)
            .flat_map(|cluster| self.records_of(cluster.id));
        agents.filter(|a| event.selects(a.id, a.class, a.capabilities.0, a.cluster))
    }

    /// Counts the emulated agents that an action selects in a sector. Every subscriber without a
    /// program is emulated.
    pub(super) fn emulated_in(&self, action: &Event, sector: SectorId) -> u64 {
        self.selected_in(action, sector)
            .filter(|agent| !link_of(agent).is_attached())
            .count() as u64
    }

    /// Counts an event's agents by class for each sector or cluster. These counts are fixed at
    /// dispatch and are the denominators of the event's rates.
    pub(super) fn enrol(&self, event: &Event, level: Level) -> Vec<Enrolment> {
        let mut counts: BTreeMap<Scope, Enrolment> = BTreeMap::new();
        let mut add = |child: Scope, agent: &AgentRecord| {
            let enrolment = counts.entry(child).or_insert(Enrolment {
                child,
                agents: [0; 6],
                has_attached: false,
            });
            enrolment.has_attached |= link_of(agent).is_attached();
            if let Some(count) = enrolment.agents.get_mut(class_index(agent.class)) {
                *count = count.saturating_add(1);
            }
        };

        match level {
            Level::Sectors => {
                for agent in self.selected(event) {
                    add(Scope::Sector(agent.cluster.sector), agent);
                }
            }
            Level::ClustersOf(sector) => {
                for agent in self.selected_in(event, sector) {
                    add(Scope::Cluster(agent.cluster), agent);
                }
            }
        }

        counts.into_values().collect()
    }
}

pub(super) fn link_of(agent: &AgentRecord) -> AgentLink {
    AgentLink {
        agent: agent.id,
        host: agent.node,
        class: agent.class,
        capabilities: agent.capabilities.0,
    }
}

/// Returns the total number of enrolled agents per class.
pub(super) fn total(enrolments: &[Enrolment]) -> [u32; 6] {
    let mut sum = [0_u32; 6];
    for enrolment in enrolments {
        for (slot, count) in sum.iter_mut().zip(enrolment.agents) {
            *slot = slot.saturating_add(count);
        }
    }
    sum
}
