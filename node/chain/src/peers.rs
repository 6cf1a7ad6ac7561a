//! Peer selection for the ledger's event loops.

use std::sync::Arc;

use arc_swap::ArcSwap;
use mesh30k_ledger::finality::ValidatorSet;
use mesh30k_ledger::types::NodeId;
use mesh30k_p2p::{Control, Direction, PeerId, PeerInfo};

use mesh30k_runtime::hubs::{Hubs, Role};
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
        Self {
            roster,
            validators: Arc::default(),
            control,
        }
    }

    /// Replaces the validator set.
    pub(crate) fn follow(&self, validators: ValidatorSet) {
        self.roster
            .set_validators(validators.0.iter().map(|seat| seat.node).collect());
        self.validators.store(Arc::new(validators));
    }

    /// Returns the validators that have a known peer id, including this node if it is one.
    pub(crate) fn validators(&self) -> impl Iterator<Item = (NodeId, PeerId)> {
        let roster = self.roster.load();
        let validators = self.validators.load_full();
        let nodes: Vec<NodeId> = validators
            .0
            .iter()
            .map(|validator| validator.node)
            .collect();
        nodes
            .into_iter()
            .filter_map(move |node| Some((node, roster.peer_of(node)?)))
    }

    pub(crate) const fn hubs(&self) -> &Hubs {
        self.roster.hubs()
    }

    /// Returns whether this node is ordinary, and relies on its connected hubs alone for blocks.
    pub(crate) fn has_hubs(&self) -> bool {
        !self.hubs().is_searching() && !self.hubs().connected().is_empty()
    }

    /// Returns this node's role according to its ledger state. It is known before the hub service
    /// starts.
    pub(crate) fn own_role(&self) -> Option<Role> {
        self.roster.role_of(self.own_node()?)
    }

    fn own_node(&self) -> Option<NodeId> {
        self.node_of(&self.control.local_peer_id())
    }

    /// Returns all connected peers. The guests of a private mesh come last: they may be members
    /// that joined while this node was offline, and their answers are verified like any other.
    pub(crate) fn connected(&self) -> impl Iterator<Item = PeerInfo> {
        let mut guests = self.control.guests();
        guests.sort_by_key(|guest| guest.direction == Direction::Inbound);
        self.control.peers().into_iter().chain(guests)
    }

    /// Returns whether `peer` is a guest that has dialled this node, which anyone can do.
    pub(crate) fn is_inbound_guest(&self, peer: &PeerId) -> bool {
        self.control
            .guests()
            .iter()
            .any(|guest| guest.peer == *peer && guest.direction == Direction::Inbound)
    }

    pub(crate) fn peer_of(&self, node: NodeId) -> Option<PeerId> {
        self.roster.load().peer_of(node)
    }

    pub(crate) fn node_of(&self, peer: &PeerId) -> Option<NodeId> {
        self.roster.load().node_of(peer)
    }

    /// Returns the connected peers to ask for a snapshot. Validators come first. Other nodes are
    /// added only if too few usable validators are connected.
    ///
    /// The order is stable, so the same peers are asked at the same time. They then create their
    /// snapshots at the same height, and the joining node has several sources for one snapshot.
    pub(crate) fn for_snapshots(&self, is_spent: impl Fn(&PeerId) -> bool) -> Vec<PeerId> {
        let own = self.control.local_peer_id();
        let is_usable =
            |peer: &PeerId| *peer != own && self.control.is_connected(peer) && !is_spent(peer);

        // An ordinary node keeps no connection to the validators, so the request dials them.
        let may_dial = !self.hubs().connected().is_empty();
        let validators = self.validators().map(|(_, peer)| peer);
        let mut sources: Vec<PeerId> = validators
            .filter(|peer| is_usable(peer) || (may_dial && !is_spent(peer)))
            .collect();

        let missing = SNAPSHOT_PEERS_MIN.saturating_sub(sources.len());
        // Skip relayed connections on a public network, because a relay limits the bytes per
        // circuit.
        let others = self
            .connected()
            .filter(|info| self.control.is_membership_closed() || !info.is_relayed());
        let others = others.map(|info| info.peer);
        let others: Vec<PeerId> = others
            .filter(|peer| is_usable(peer) && !sources.contains(peer))
            .take(missing)
            .collect();
        sources.extend(others);
        sources
    }

    /// Returns a connected peer, rotating with `attempt`. Validators are preferred because they
    /// have the newest blocks.
    ///
    /// An ordinary node asks its hubs instead, or its other peers while it is searching. Each hub
    /// starts at a different validator, and continues with other hubs and its other peers. After a
    /// chain restart, these other peers may be the only ones that know of it.
    ///
    /// In a private mesh, the other peers come after the validators in the rotation. The validators
    /// that this node knows may have been replaced, and may be as far behind as this node. All
    /// inbound guests together get one turn per round.
    pub(crate) fn to_ask(&self, attempt: usize) -> Option<(NodeId, PeerId)> {
        let hubs = self.hubs().connected();
        if self.hubs().is_searching()
            && let Some(other) = self.rotate(
                Vec::new(),
                |peer| hubs.iter().all(|hub| hub.peer != *peer),
                attempt,
            )
        {
            return Some(other);
        }
        if let Some(hub) = attempt.checked_rem(hubs.len()).and_then(|at| hubs.get(at)) {
            return Some((hub.node, hub.peer));
        }

        let own = self.control.local_peer_id();
        let mut candidates: Vec<(NodeId, PeerId)> = self
            .validators()
            .filter(|(_, peer)| *peer != own && self.control.is_connected(peer))
            .collect();

        if let Some(node) = self.own_node()
            && self.own_role() == Some(Role::Hub)
        {
            let first = node.0.checked_rem(candidates.len() as u64).unwrap_or(0);
            candidates.rotate_left(usize::try_from(first).unwrap_or(0));
            let roster = self.roster.load();
            let others = roster
                .backbone_of(node)
                .into_iter()
                .filter_map(|hub| Some((hub, roster.peer_of(hub)?)));
            let is_new = |other: &(NodeId, PeerId)| {
                self.control.is_connected(&other.1) && !candidates.contains(other)
            };
            let others: Vec<_> = others.filter(is_new).collect();
            candidates.extend(others);
            return self.rotate(candidates, |_| true, attempt);
        }

        if self.control.is_membership_closed() {
            let members = self
                .control
                .peers()
                .into_iter()
                .filter_map(|it| Some((self.node_of(&it.peer)?, it.peer)));
            let members: Vec<_> = members
                .filter(|member| !candidates.contains(member))
                .collect();
            candidates.extend(members);
            return self.rotate(candidates, |_| true, attempt);
        }

        if candidates.is_empty() {
            let others = self
                .connected()
                .map(|info| (self.node_of(&info.peer).unwrap_or(NodeId(0)), info.peer));
            candidates.extend(others);
        }
        candidates
            .get(attempt.checked_rem(candidates.len())?)
            .copied()
    }

    /// Like [`Self::to_ask`], but returns only one of `sources`.
    pub(crate) fn to_ask_among(
        &self,
        mut sources: Vec<PeerId>,
        attempt: usize,
    ) -> Option<(NodeId, PeerId)> {
        sources.retain(|peer| self.connected().any(|info| info.peer == *peer));
        let peer = *sources.get(attempt.checked_rem(sources.len())?)?;
        Some((self.node_of(&peer).unwrap_or(NodeId(0)), peer))
    }

    /// Rotates over `first`, then the wanted peers that this node dialled, such as bootstrap nodes,
    /// and then one of the wanted peers that dialled it.
    fn rotate(
        &self,
        mut first: Vec<(NodeId, PeerId)>,
        is_wanted: impl Fn(&PeerId) -> bool,
        attempt: usize,
    ) -> Option<(NodeId, PeerId)> {
        let mut inbound = Vec::new();
        for info in self.connected().filter(|info| is_wanted(&info.peer)) {
            let other = (self.node_of(&info.peer).unwrap_or(NodeId(0)), info.peer);
            if !first.contains(&other) {
                if info.direction == Direction::Outbound {
                    first.push(other)
                } else {
                    inbound.push(other)
                }
            }
        }
        in_turn(&first, &inbound, attempt)
    }
}

/// Returns the item for `attempt` in a round-robin over all of `few` and one of `many` per round.
/// This keeps a hub's 400 inbound nodes from diluting the rotation.
fn in_turn<T: Copy>(few: &[T], many: &[T], attempt: usize) -> Option<T> {
    let places = few.len().saturating_add(usize::from(!many.is_empty()));
    let round = attempt.checked_div(places)?;
    let place = attempt.checked_rem(places)?;
    few.get(place)
        .or_else(|| many.get(round.checked_rem(many.len())?))
        .copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_round_asks_all_preferred_peers_and_another_of_the_rest() {
        let asked = |few: &[u8], many: &[u8]| {
            (0..6)
                .filter_map(|at| in_turn(few, many, at))
                .collect::<Vec<_>>()
        };
        assert_eq!(asked(&[1, 2], &[7, 8, 9]), [1, 2, 7, 1, 2, 8]);
        assert_eq!(asked(&[1, 2], &[]), [1, 2, 1, 2, 1, 2]);
        assert_eq!(asked(&[], &[7, 8, 9]), [7, 8, 9, 7, 8, 9]);
        assert!(asked(&[], &[]).is_empty());
    }
}
