//! Peer selection for the ledger's event loops.

use std::sync::Arc;

use arc_swap::ArcSwap;
use mesh30k_ledger::finality::ValidatorSet;
use mesh30k_ledger::types::NodeId;
use mesh30k_p2p::{Control, PeerId, PeerInfo};

use mesh30k_runtime::roster::SharedRoster;

/// If fewer validators than this are connected, other nodes are also asked for a snapshot.
const SNAPSHOT_PEERS_MIN: usize = 4;

/// Selects peers for the ledger's requests. Clones share the validator set.
#[derive(Clone)]
pub(crate) struct Peers {
    roster: SharedRoster,
    validators: Arc<ArcSwap<ValidatorSet>>,
    control: Control,
}

impl Peers {
    /// Creates an instance with an empty validator set. See [`Self::follow`].
    pub(crate) fn new(roster: SharedRoster, control: Control) -> Self {
        Self { roster, validators: Arc::default(), control }
    }

    /// Replaces the validator set. Every node keeps connections to the validators, because transactions, blocks and
    /// registrations go through them.
    pub(crate) fn follow(&self, validators: ValidatorSet) {
        let (roster, own) = (self.roster.load(), self.control.local_peer_id());
        self.roster.set_validators(validators.0.iter().map(|seat| seat.node).collect());
        let before = self.validators.swap(Arc::new(validators));
        if self.control.is_private() {
            // The network keeps all members connected.
            return;
        }
        let now = self.validators.load();
        let gone = before.0.iter().filter(|seat| now.get(seat.node).is_none());
        for peer in gone.filter_map(|seat| roster.peer_of(seat.node)) {
            // This fails only while the network is shutting down.
            let _ = self.control.unreserve(peer);
        }
        let come = now.0.iter().filter(|seat| before.get(seat.node).is_none());
        for node in come.filter_map(|seat| roster.nodes.get(&seat.node)).filter(|node| node.peer != own) {
            if let Err(error) = self.control.reserve(node.peer, node.addresses().collect()) {
                tracing::warn!(node = %node.record.id, %error, "cannot reserve a connection to a validator");
            }
        }
    }

    /// Returns the validators that have a known peer id, including this node if it is one.
    pub(crate) fn validators(&self) -> impl Iterator<Item = (NodeId, PeerId)> {
        let (roster, validators) = (self.roster.load(), self.validators.load_full());
        let nodes: Vec<NodeId> = validators.0.iter().map(|validator| validator.node).collect();
        nodes.into_iter().filter_map(move |node| Some((node, roster.peer_of(node)?)))
    }

    /// Returns all connected peers. The guests of a private mesh come last: they may be members that joined while this
    /// node was offline, and their answers are verified like any other.
    pub(crate) fn connected(&self) -> impl Iterator<Item = PeerInfo> {
        self.control.peers().into_iter().chain(self.control.guests())
    }

    pub(crate) fn peer_of(&self, node: NodeId) -> Option<PeerId> {
        self.roster.load().peer_of(node)
    }

    pub(crate) fn node_of(&self, peer: &PeerId) -> Option<NodeId> {
        self.roster.load().node_of(peer)
    }

    /// Returns the connected peers to ask for a snapshot. Validators come first. Other nodes are added only if too few
    /// usable validators are connected.
    ///
    /// The order is stable, so the same peers are asked at the same time. They then create their snapshots at the same
    /// height, and the joining node has several sources for one snapshot.
    pub(crate) fn for_snapshots(&self, is_spent: impl Fn(&PeerId) -> bool) -> Vec<PeerId> {
        let own = self.control.local_peer_id();
        let is_able = |peer: &PeerId| *peer != own && self.control.is_connected(peer) && !is_spent(peer);
        let mut found: Vec<PeerId> = self.validators().map(|(_, peer)| peer).filter(is_able).collect();
        let missing = SNAPSHOT_PEERS_MIN.saturating_sub(found.len());
        // A public relay limits the bytes of a circuit.
        let others = self.connected().filter(|info| self.control.is_private() || !info.is_relayed());
        let others = others.map(|info| info.peer);
        let others: Vec<PeerId> = others.filter(|peer| is_able(peer) && !found.contains(peer)).take(missing).collect();
        found.extend(others);
        found
    }

    /// Returns a connected peer, rotating with `attempt`. Validators are preferred because they have the newest blocks.
    ///
    /// In a private mesh, the other peers follow them in the rotation. The validators that this node knows may have
    /// been replaced since, and may be as far behind as this node.
    pub(crate) fn to_ask(&self, attempt: usize) -> Option<(NodeId, PeerId)> {
        let own = self.control.local_peer_id();
        let mut candidates: Vec<(NodeId, PeerId)> =
            self.validators().filter(|(_, peer)| *peer != own && self.control.is_connected(peer)).collect();
        if candidates.is_empty() || self.control.is_private() {
            let others = self.connected().map(|info| (self.node_of(&info.peer).unwrap_or(NodeId(0)), info.peer));
            let others: Vec<_> = others.filter(|other| !candidates.contains(other)).collect();
            candidates.extend(others);
        }
        candidates.get(attempt.checked_rem(candidates.len())?).copied()
    }
}
