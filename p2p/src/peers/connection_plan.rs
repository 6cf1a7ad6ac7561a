//! The connections that a node of a public network keeps.

use std::collections::BTreeSet;

use libp2p::PeerId;

/// This node's role, and the peers that it stays connected to. See [`crate::Control::set_plan`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectionPlan {
    /// The peers to redial indefinitely with jittered backoff, at the addresses from
    /// [`crate::Topology`].
    pub kept: BTreeSet<PeerId>,
    /// The peers at which this node reserves if it cannot be dialled. This does not cause a dial.
    pub relays: BTreeSet<PeerId>,
    /// Whether this is an ordinary node, which takes no part in the gossipsub mesh or in discovery.
    pub is_ordinary: bool,
    /// Whether this node is a relay even without [`crate::Config::is_relay`].
    pub is_relay: bool,
    /// Whether to stop dialling the bootstrap addresses and using them as relays.
    pub leaves_bootstrap: bool,
}
