//! Failure detection for the status: which nodes are offline.
//!
//! The mesh's failure detector needs two witnesses, which a small network may lack, and heartbeats
//! time out only after 30 s. So this node also looks at the connections that should be open.

use std::collections::BTreeSet;

use mesh30k_api::members::MemberRow;
use mesh30k_ledger::types::NodeId;
use mesh30k_membership::mesh::MeshHandle;
use mesh30k_runtime::hubs::HUBS_KEPT;
use mesh30k_runtime::roster::Roster;

use crate::state::ApiState;

/// Maximum number of offline nodes in the status. On a network with more nodes than this, only the
/// connections to validators are examined.
const NODES_MAX: usize = 256;

/// Returns the offline nodes, including volunteers.
pub(super) fn all(state: &ApiState, members: &[MemberRow]) -> Vec<NodeId> {
    let mut nodes = BTreeSet::new();
    if state
        .ledger()
        .reader()
        .genesis()
        .kind()
        .is_membership_closed()
    {
        let absent = members.iter().filter(|member| !member.is_online);
        nodes.extend(absent.map(|member| member.node));
    } else if let Ok(member) = state.member() {
        nodes.extend(reported(&member.mesh));
        nodes.extend(disconnected(state, member.mesh.me()));
        nodes.remove(&member.mesh.me());
    }
    nodes.into_iter().take(NODES_MAX).collect()
}

/// Returns the nodes of a public network for which there are two signs or witnesses of a failure.
/// They may include this node.
pub(super) fn confirmed(state: &ApiState, mesh: &MeshHandle) -> BTreeSet<NodeId> {
    let mut nodes = reported(mesh);
    let unsigned = state.ledger().health().absent_from_certificates();
    if !unsigned.is_empty() {
        let lost = disconnected(state, mesh.me()).into_iter();
        nodes.extend(lost.filter(|node| unsigned.contains(node)));
    }
    nodes
}

/// Returns the nodes that the failure detector reports, or whose heartbeats have stopped.
fn reported(mesh: &MeshHandle) -> BTreeSet<NodeId> {
    let sectors = mesh.sectors();
    let mut nodes = mesh.health().view().down.clone();
    for sector in sectors.registry().own() {
        let gone = sectors.registry().gone(sector, mesh.now());
        nodes.extend(gone.into_iter().map(|gone| gone.host));
    }
    nodes
}

/// Returns the nodes that would have a connection to this node if they were running.
fn disconnected(state: &ApiState, me: NodeId) -> Vec<NodeId> {
    let roster = state.ledger().reader().roster();
    let validators = state.ledger().reader().shared_roster().validators();
    let mut nodes: Vec<NodeId> = if roster.nodes.keys().nth(NODES_MAX).is_none() {
        roster.nodes.keys().copied().collect()
    } else {
        validators.iter().copied().collect()
    };

    nodes.retain(|&node| {
        let peer = roster.peer_of(node);
        node != me
            && peer.is_some_and(|peer| !state.control().is_connected(&peer))
            && (dials(&roster, &validators, me, node) || dials(&roster, &validators, node, me))
    });
    nodes
}

/// Returns whether `from` keeps redialling `to`.
fn dials(roster: &Roster, validators: &BTreeSet<NodeId>, from: NodeId, to: NodeId) -> bool {
    if validators.contains(&from) || roster.is_hub(from) {
        return validators.contains(&to);
    }
    roster
        .hubs_of(from, validators)
        .take(HUBS_KEPT)
        .any(|hub| hub == to)
}
