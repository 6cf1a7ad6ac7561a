//! The application's view of a public network, which the swarm task queries on demand.

use std::fmt::Debug;

use libp2p::{Multiaddr, PeerId};

/// Looks up addresses and roles, so that this crate stores nothing about peers that it does not
/// talk to.
///
/// The methods must not block. They are called when a connection is dialled or established, and for
/// each connection when the [`crate::ConnectionPlan`] is replaced. The defaults describe a network
/// in which nothing is known.
pub trait Topology: Debug + Send + Sync {
    /// Returns a peer's published addresses. [`crate::through_any_relay`] stands for a peer that
    /// cannot be dialled.
    fn addresses(&self, _peer: &PeerId) -> Vec<Multiaddr> {
        Vec::new()
    }

    /// Returns the relays at which a peer reserves if it cannot be dialled.
    fn relays_of(&self, _peer: &PeerId) -> Vec<PeerId> {
        Vec::new()
    }

    /// Returns whether a peer is an ordinary node, which takes no part in the gossipsub mesh or in
    /// discovery.
    fn is_ordinary(&self, _peer: &PeerId) -> bool {
        false
    }

    /// Returns whether ordinary nodes normally subscribe to this topic. An ordinary node that
    /// subscribes to any other topic is not an explicit gossipsub peer, and competes for a place in
    /// the mesh.
    fn is_edge_topic(&self, _topic: &str) -> bool {
        true
    }

    /// Returns whether a flood must not suppress a topic's messages. The application may then get a
    /// message more than once, and must accept only its first copy.
    fn is_urgent_topic(&self, _topic: &str) -> bool {
        false
    }

    /// Returns whether a peer's connections are exempt from [`crate::Limits`].
    fn is_assigned(&self, _peer: &PeerId) -> bool {
        false
    }

    /// Returns whether a peer depends on its connection to this node, which is then not closed when
    /// it is idle.
    fn is_served(&self, _peer: &PeerId) -> bool {
        false
    }
}

/// The default topology.
#[derive(Debug)]
pub(crate) struct NoTopology;

impl Topology for NoTopology {}
