//! Node roles on a public network, and an ordinary node's connected hubs.
//!
//! Validators and hubs form the backbone and gossip with each other. An ordinary node talks only to
//! a few hubs, so its cost does not grow with the network.
//! [`Roster::hubs_of`](crate::roster::Roster::hubs_of) assigns the hubs. A private mesh has no
//! roles, because all its members stay connected.

use mesh30k_ledger::types::NodeId;
use mesh30k_p2p::PeerId;
use tokio::sync::watch;

/// Number of hubs that an ordinary node stays connected to: its sector's three, and one of another
/// sector against eclipse attacks.
pub const HUBS_KEPT: usize = 4;
/// Number of deprioritised hubs that are remembered.
const DEPRIORITISED_MAX: usize = 2 * HUBS_KEPT;

/// The role of a registered node on a public network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A validator. It may be a hub too.
    Validator,
    /// A voter of at least one sector.
    Hub,
    /// Any other node.
    Ordinary,
}

/// A node that serves this one. It is a validator if there are too few hubs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hub {
    pub node: NodeId,
    pub peer: PeerId,
}

/// Whether this node is ordinary, and which hubs it can use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HubState {
    is_ordinary: bool,
    connected: Vec<Hub>,
    is_searching: bool,
    /// Deprioritised hubs, the most recent last.
    deprioritised: Vec<NodeId>,
}

/// A shared handle to this node's [`HubState`]. The node is not ordinary until [`Self::set`] says
/// so.
#[derive(Clone, Debug, Default)]
pub struct Hubs(watch::Sender<HubState>);

impl Hubs {
    /// Returns whether this node is an ordinary node of a public network.
    pub fn is_ordinary(&self) -> bool {
        self.0.borrow().is_ordinary
    }

    /// Returns the connected hubs, best first. The list is empty unless this node is ordinary.
    pub fn connected(&self) -> Vec<Hub> {
        let state = self.0.borrow();
        let mut hubs = state.connected.clone();
        hubs.sort_by_key(|hub| {
            state
                .deprioritised
                .iter()
                .position(|node| *node == hub.node)
        });
        hubs
    }

    /// Returns the node ids of [`Self::connected`].
    pub fn nodes(&self) -> Vec<NodeId> {
        self.connected().iter().map(|hub| hub.node).collect()
    }

    /// Returns the peer ids of [`Self::connected`].
    pub fn peers(&self) -> Vec<PeerId> {
        self.connected().iter().map(|hub| hub.peer).collect()
    }

    /// Moves a hub that was silent or withheld something to the end of [`Self::connected`].
    pub fn deprioritise(&self, hub: NodeId) {
        self.0.send_if_modified(|HubState { deprioritised, .. }| {
            let is_changed = deprioritised.last() != Some(&hub);
            deprioritised.retain(|node| *node != hub);
            deprioritised.push(hub);
            deprioritised.drain(..deprioritised.len().saturating_sub(DEPRIORITISED_MAX));
            is_changed
        });
    }

    /// Subscribes to changes of the role, and of the connected hubs or their order.
    pub fn changes(&self) -> watch::Receiver<HubState> {
        self.0.subscribe()
    }

    /// Returns whether this ordinary node is behind, and is now trying a source of blocks other
    /// than its hubs.
    pub fn is_searching(&self) -> bool {
        self.0.borrow().is_searching
    }

    /// Sets the result of [`Self::is_searching`]. Subscribers are not notified.
    pub fn set_searching(&self, is_searching: bool) {
        self.0.send_if_modified(|state| {
            state.is_searching = is_searching;
            false
        });
    }

    /// Sets the role and the connected hubs, in order of preference.
    pub fn set(&self, is_ordinary: bool, connected: Vec<Hub>) {
        self.0.send_if_modified(|state| {
            let is_changed = (state.is_ordinary, &state.connected) != (is_ordinary, &connected);
            state.is_ordinary = is_ordinary;
            state.connected = connected;
            is_changed
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deprioritising_rotates_through_all_hubs_and_survives_reconnecting() {
        let hubs = Hubs::default();
        let all = [1, 2, 3].map(|id| Hub {
            node: NodeId(id),
            peer: PeerId::random(),
        });
        let mut used = Vec::new();
        for _ in 0..6 {
            hubs.set(true, Vec::new());
            hubs.set(true, all.to_vec());
            let first = hubs.connected()[0].node;
            used.push(first.0);
            hubs.deprioritise(first);
        }
        assert_eq!(used, [1, 2, 3, 1, 2, 3]);
    }
}
