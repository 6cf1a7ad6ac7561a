//! The roster: a shared in-memory snapshot of the nodes, agents, clusters and sectors on the
//! ledger.

mod links;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arc_swap::ArcSwap;
use mesh30k_ledger::features::topology::{
    AgentRecord, ClusterRecord, NodeRecord, SectorRecord, TopologyChanges,
};
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AgentId, ClusterId, NetworkKind, NodeId, SectorId};
use mesh30k_p2p::{Multiaddr, PeerClass, PeerClassifier, PeerId};

pub use self::table::Table;
use crate::hubs::{Hubs, Role};

/// Number of records read per query.
const PAGE: usize = 1_024;

/// A node's ledger record and the peer id derived from its transport key.
#[derive(Clone, Debug)]
pub struct RosterNode {
    /// The node's record on the ledger.
    pub record: NodeRecord,
    /// The node's libp2p peer id.
    pub peer: PeerId,
}

impl RosterNode {
    /// Returns the addresses to dial. These are the node's own addresses if it is directly
    /// reachable, and a relay address otherwise.
    pub fn addresses(&self) -> impl Iterator<Item = Multiaddr> {
        let is_reachable = self.record.service.is_reachable;
        let own = self
            .record
            .addresses
            .iter()
            .filter(move |_| is_reachable)
            .filter_map(|text| text.parse().ok());
        own.chain((!is_reachable).then(mesh30k_p2p::through_any_relay))
    }
}

/// A snapshot of the topology on the ledger.
#[derive(Clone, Debug, Default)]
pub struct Roster {
    pub nodes: Table<NodeId, RosterNode>,
    pub agents: Table<AgentId, AgentRecord>,
    pub sectors: BTreeMap<SectorId, SectorRecord>,
    pub clusters: Table<ClusterId, ClusterRecord>,
    by_peer: Table<PeerId, NodeId>,
    pub kind: NetworkKind,
    /// A missing node with a lower id than this has been removed.
    next_node: NodeId,
}

impl Roster {
    /// Reads the topology from the ledger state.
    pub fn read(state: &dyn StateRead) -> Result<Self, StateError> {
        let mut roster = Self {
            kind: query::network_kind(state)?,
            ..Self::default()
        };
        for record in query::nodes(state)? {
            roster.set_node(record);
        }
        roster.next_node = query::globals(state)?.counters.next_node;

        let mut from = AgentId(0);
        loop {
            let page = query::agents(state, from, PAGE)?;
            let Some(last) = page.last() else { break };
            from = last.id.next();
            for agent in page {
                roster.agents.insert(agent.id, agent);
            }
        }

        for sector in query::sectors(state)? {
            for cluster in query::clusters(state, sector.id)? {
                roster.clusters.insert(cluster.id, cluster);
            }
            roster.sectors.insert(sector.id, sector);
        }
        Ok(roster)
    }

    /// Returns a copy of the roster with one block's changes applied. The copy shares the unchanged
    /// records.
    #[must_use]
    pub fn with(&self, changes: &TopologyChanges) -> Self {
        let mut roster = self.clone();

        for id in &changes.removed_nodes {
            if let Some(node) = roster.nodes.remove(id) {
                roster.by_peer.remove(&node.peer);
            }
            roster.next_node = roster.next_node.max(id.next());
        }
        for id in &changes.removed_agents {
            roster.agents.remove(id);
        }

        for record in &changes.nodes {
            roster.set_node(record.clone());
        }
        for agent in &changes.agents {
            roster.agents.insert(agent.id, *agent);
        }
        for cluster in &changes.clusters {
            roster.clusters.insert(cluster.id, cluster.clone());
        }
        roster.sectors.extend(
            changes
                .sectors
                .iter()
                .map(|sector| (sector.id, sector.clone())),
        );
        roster
    }

    fn set_node(&mut self, record: NodeRecord) {
        let Some(peer) = peer_of(&record.transport_key) else {
            tracing::warn!(node = %record.id, "node's transport key on the ledger is not a valid \
                Ed25519 key; the node is unreachable");
            return;
        };
        if let Some(known) = self.nodes.get(&record.id) {
            self.by_peer.remove(&known.peer);
        }
        self.by_peer.insert(peer, record.id);
        self.nodes.insert(record.id, RosterNode { record, peer });
    }

    /// Returns the clusters of a sector.
    pub fn clusters_of(&self, sector: SectorId) -> impl Iterator<Item = &ClusterRecord> {
        let first = ClusterId { sector, index: 0 };
        let last = ClusterId {
            sector,
            index: u32::MAX,
        };
        self.clusters
            .range(first..=last)
            .map(|(_, cluster)| cluster)
    }

    /// Returns the node that has the given peer id.
    pub fn node_of(&self, peer: &PeerId) -> Option<NodeId> {
        self.by_peer.get(peer).copied()
    }

    /// Returns whether a node was deregistered. It is `false` for a node that this roster does not
    /// know yet.
    pub fn is_removed(&self, node: NodeId) -> bool {
        node < self.next_node && !self.nodes.contains_key(&node)
    }

    /// Returns the peer id of a node.
    pub fn peer_of(&self, node: NodeId) -> Option<PeerId> {
        self.nodes.get(&node).map(|node| node.peer)
    }

    /// Returns true if other nodes can dial `node` directly.
    pub fn is_reachable(&self, node: NodeId) -> bool {
        self.nodes
            .get(&node)
            .is_some_and(|node| node.record.service.is_reachable)
    }

    /// Returns true if other nodes can depend on a connection to `node`. That needs a reachable
    /// node, except in a private mesh, where all members stay connected.
    pub fn is_connectable(&self, node: NodeId) -> bool {
        self.is_reachable(node)
            || (self.kind.is_membership_closed() && self.nodes.contains_key(&node))
    }

    /// Returns the agents that `node` hosts.
    pub fn hosted_by(&self, node: NodeId) -> impl Iterator<Item = &AgentRecord> {
        let ranges = self
            .nodes
            .get(&node)
            .map(|node| node.record.agents.as_slice())
            .unwrap_or_default();
        ranges
            .iter()
            .flat_map(|range| range.iter())
            .filter_map(|agent| self.agents.get(&agent))
    }

    /// Returns the sectors in which `node` is a voter.
    pub fn sectors_voted_in_by(&self, node: NodeId) -> impl Iterator<Item = SectorId> {
        self.sectors
            .values()
            .filter(move |record| record.voters.contains(&node))
            .map(|record| record.id)
    }

    /// Returns the sectors that `node` replicates in full. These are its own sector, its agents'
    /// sectors and the sectors in which it votes.
    pub fn sectors_replicated_by(&self, node: NodeId) -> BTreeSet<SectorId> {
        let own = self.nodes.get(&node).and_then(|node| node.record.sector);
        let hosted = self.hosted_by(node).map(|agent| agent.cluster.sector);
        own.into_iter()
            .chain(hosted)
            .chain(self.sectors_voted_in_by(node))
            .collect()
    }
}

/// Derives the peer id from a transport key stored on the ledger.
pub fn peer_of(transport_key: &[u8]) -> Option<PeerId> {
    let key: [u8; 32] = transport_key.try_into().ok()?;
    mesh30k_p2p::peer_id_of(&key).ok()
}

/// Shared handle to the latest roster and validator set. Readers never block on the writer.
#[derive(Clone, Debug, Default)]
pub struct SharedRoster {
    roster: Arc<ArcSwap<Roster>>,
    validators: Arc<ArcSwap<BTreeSet<NodeId>>>,
    hubs: Hubs,
}

impl SharedRoster {
    /// Returns the latest roster.
    pub fn load(&self) -> Arc<Roster> {
        self.roster.load_full()
    }

    /// Replaces the roster.
    pub fn store(&self, roster: Roster) {
        self.roster.store(Arc::new(roster));
    }

    /// Replaces the validator set.
    pub fn set_validators(&self, validators: BTreeSet<NodeId>) {
        self.validators.store(Arc::new(validators));
    }

    /// Returns the current validators.
    pub fn validators(&self) -> Arc<BTreeSet<NodeId>> {
        self.validators.load_full()
    }

    /// Returns whether it is normal for a node to be offline. With open membership, that holds for
    /// every node except the validators.
    pub fn may_be_absent(&self, node: NodeId) -> bool {
        matches!(self.role_of(node), Some(Role::Hub | Role::Ordinary))
    }

    /// Returns the role of a node, or `None` if it is not registered or the mesh is private.
    pub fn role_of(&self, node: NodeId) -> Option<Role> {
        let roster = self.roster.load();
        let role = if self.validators.load().contains(&node) {
            Role::Validator
        } else if roster.is_hub(node) {
            Role::Hub
        } else {
            Role::Ordinary
        };
        (!roster.kind.is_membership_closed() && roster.nodes.contains_key(&node)).then_some(role)
    }

    /// Returns this node's hubs.
    pub const fn hubs(&self) -> &Hubs {
        &self.hubs
    }

    /// Returns a lookup that the network layer uses to classify peers as validator, member or
    /// unregistered.
    pub fn classifier(&self) -> PeerClassifier {
        let shared = self.clone();
        PeerClassifier::new(move |peer| match shared.roster.load().node_of(peer) {
            Some(node) if shared.validators.load().contains(&node) => PeerClass::Validator,
            Some(_) => PeerClass::Member,
            None => PeerClass::Unregistered,
        })
    }
}
