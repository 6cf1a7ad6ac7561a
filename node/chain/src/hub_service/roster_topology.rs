//! Answers the network's questions about addresses and roles from the latest roster.

use std::collections::BTreeSet;

use mesh30k_ledger::types::NodeId;
use mesh30k_p2p::{Multiaddr, PeerId, Topology};
use mesh30k_runtime::hubs::{HUBS_KEPT, Role};
use mesh30k_runtime::lanes;
use mesh30k_runtime::roster::{Roster, SharedRoster};

/// The topology of a public network, as seen by the node with the peer id `own`.
#[derive(Debug)]
pub struct RosterTopology {
    pub roster: SharedRoster,
    pub own: PeerId,
}

/// Returns the relays of a node: its regular hubs, without the validators that are not hubs.
pub(super) fn relays_of(
    roster: &Roster,
    validators: &BTreeSet<NodeId>,
    node: NodeId,
) -> Vec<PeerId> {
    let hubs = roster.hubs_of(node, validators).take(HUBS_KEPT);
    hubs.filter(|hub| roster.is_hub(*hub))
        .filter_map(|hub| roster.peer_of(hub))
        .collect()
}

impl RosterTopology {
    fn role_of(&self, peer: &PeerId) -> Option<Role> {
        self.roster.role_of(self.roster.load().node_of(peer)?)
    }
}

impl Topology for RosterTopology {
    fn addresses(&self, peer: &PeerId) -> Vec<Multiaddr> {
        let roster = self.roster.load();
        let node = roster
            .node_of(peer)
            .and_then(|node| roster.nodes.get(&node));
        node.map(|node| node.addresses().collect())
            .unwrap_or_default()
    }

    fn relays_of(&self, peer: &PeerId) -> Vec<PeerId> {
        let roster = self.roster.load();
        roster
            .node_of(peer)
            .map(|node| relays_of(&roster, &self.roster.validators(), node))
            .unwrap_or_default()
    }

    fn is_ordinary(&self, peer: &PeerId) -> bool {
        self.role_of(peer) == Some(Role::Ordinary)
    }

    fn is_edge_topic(&self, topic: &str) -> bool {
        [
            lanes::TOPIC_FREEZE,
            lanes::TOPIC_ORDER,
            lanes::TOPIC_EVIDENCE,
        ]
        .contains(&topic)
    }

    fn is_urgent_topic(&self, topic: &str) -> bool {
        self.is_edge_topic(topic)
    }

    /// Returns `true` for hubs, validators, nodes of the same sector and served nodes. The backbone
    /// is small, and any node may need all of it: an event's origin dials every coordinator. The
    /// nodes of one sector act as each other's cluster leads.
    fn is_assigned(&self, peer: &PeerId) -> bool {
        let roster = self.roster.load();
        let sector_of = |peer| roster.nodes.get(&roster.node_of(peer)?)?.record.sector;
        self.role_of(peer)
            .is_some_and(|role| role != Role::Ordinary)
            || sector_of(peer).is_some_and(|sector| sector_of(&self.own) == Some(sector))
            || self.is_served(peer)
    }

    /// Returns whether this node is one of the peer's hubs, or a voter in a sector where the peer
    /// hosts agents. Voters stay connected to all hosts of their sector, because they treat a
    /// closed connection as a sign that the host is down.
    fn is_served(&self, peer: &PeerId) -> bool {
        let roster = self.roster.load();
        let validators = self.roster.validators();
        let Some((me, node)) = roster.node_of(&self.own).zip(roster.node_of(peer)) else {
            return false;
        };

        let votes_in = |sector| {
            roster
                .sectors
                .get(&sector)
                .is_some_and(|record| record.voters.contains(&me))
        };

        (roster.is_hub(me) || validators.contains(&me))
            && (roster
                .hubs_of(node, &validators)
                .take(HUBS_KEPT)
                .any(|hub| hub == me)
                || roster
                    .hosted_by(node)
                    .any(|agent| votes_in(agent.cluster.sector)))
    }
}
