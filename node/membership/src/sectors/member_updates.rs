//! Carries a private mesh's sector updates from the coordinator to each member.

use mesh30k_ledger::types::{NodeId, SectorId};
use mesh30k_membership_core::lead::{MemberUpdate, SectorDelta};
use mesh30k_p2p::{Inbound, Inbox, Release, peer_span};
use mesh30k_runtime::{access, inbound};
use tokio_util::sync::CancellationToken;

use super::app::SharedVoterState;
use super::{SectorHandle, members};
use crate::control::{ControlNotice, MeshTransport, RegistryNotice};

/// The first release that understands [`RegistryNotice::Update`].
const UPDATES_SINCE: Release = Release([0, 2, 0]);

/// Sends an update to the members that understand it.
pub(super) fn send(transport: &MeshTransport, voter: &SharedVoterState, update: &MemberUpdate) {
    for node in followers(transport, update.sector()) {
        if needs_deltas(transport, node) {
            continue;
        }
        let notice = RegistryNotice::Update {
            update: update.clone(),
            committed: voter.lock().state.batches().newest_sequence(node),
        };
        transport.notify_registry(node, &notice);
    }
}

/// Applies the updates that arrive, until cancelled or until the network shuts down.
pub(crate) async fn receive(sectors: &SectorHandle, inbox: &mut Inbox, stop: &CancellationToken) {
    while let Some(Some(inbound)) = stop.run_until_cancelled(inbox.recv()).await {
        on_inbound(sectors, inbound);
    }
}

fn on_inbound(sectors: &SectorHandle, mut inbound: Inbound) {
    let Some(RegistryNotice::Update { update, committed }) = inbound::decode(&mut inbound) else {
        return;
    };
    let Ok(_permit) = inbound.admit(&access::REGISTRY.quota) else {
        return;
    };

    let _span = peer_span(&inbound.peer).entered();
    match sectors.transport().roster().load().node_of(&inbound.peer) {
        Some(from) => sectors.on_member_update(from, update, committed),
        None => tracing::debug!("ignored sector update: the peer is not in the local ledger"),
    }
}

/// Sends a delta with all heartbeats to the members of an older release.
pub(super) fn send_delta(transport: &MeshTransport, delta: &SectorDelta) {
    for node in followers(transport, delta.sector) {
        if needs_deltas(transport, node) {
            transport.notify(node, ControlNotice::Delta(delta.clone()));
        }
    }
}

/// Returns the connected members that replicate a sector but are not its voters.
fn followers(transport: &MeshTransport, sector: SectorId) -> Vec<NodeId> {
    let roster = transport.roster().load();
    let voters = members::voters(&roster, sector);
    let nodes = roster.nodes.keys().copied();
    nodes
        .filter(|node| !voters.contains(node) && transport.reaches(*node))
        .filter(|node| roster.sectors_replicated_by(*node).contains(&sector))
        .collect()
}

/// Returns whether a member has announced an older release. If it has not announced one yet and
/// drops an update, it finds the gap and fetches the state.
fn needs_deltas(transport: &MeshTransport, node: NodeId) -> bool {
    let peer = transport.roster().load().peer_of(node);
    let version = peer.and_then(|peer| transport.control().peer(&peer)?.version);
    version.is_some_and(|version| version.release < UPDATES_SINCE)
}
