//! The swarm task's work on a public network: it follows the [`ConnectionPlan`], and manages *edge
//! links*.
//!
//! An edge link is a connection with an ordinary node at either end. Its ends are gossipsub
//! explicit peers, so they push every message to each other and stay out of each other's gossipsub
//! mesh. The end that dialled it closes it when it is idle, because only that end knows why it is
//! needed.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU8;

use libp2p::core::ConnectedPoint;
use libp2p::gossipsub::TopicHash;
use libp2p::kad::Mode;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::ConnectionId;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use libp2p::{Multiaddr, PeerId, relay};

use crate::clock::{self, Instant};
use crate::config::Config;
use crate::gossip::PRUNE_SCORE;
use crate::logging::peer_span;
use crate::nat::relays::circuit_through;
use crate::peers::address::is_relayed;
use crate::peers::address_book::split_peer;
use crate::peers::connection_plan::ConnectionPlan;
use crate::peers::redial::Target;
use crate::task::{DialContext, Task};

/// The swarm task's state for the plan.
pub(crate) struct Planned {
    pub(crate) plan: ConnectionPlan,
    bootstrap: Vec<Multiaddr>,
    is_always_relay: bool,
    /// The peers of the edge links, and whether each has been given [`PRUNE_SCORE`].
    edges: BTreeMap<PeerId, bool>,
    /// The connected peers' subscriptions that are not for ordinary nodes. Gossipsub limits their
    /// number.
    backbone_topics: BTreeMap<PeerId, BTreeSet<TopicHash>>,
    /// The relay of each relayed connection.
    pub(crate) circuits: BTreeMap<ConnectionId, PeerId>,
    /// The peers whose connections are being closed because they are idle.
    closing: BTreeSet<PeerId>,
    pub(crate) next_sweep: Instant,
}

impl Planned {
    pub(crate) fn new(config: &Config, now: Instant) -> Self {
        Self {
            plan: ConnectionPlan::default(),
            bootstrap: config.bootstrap.clone(),
            is_always_relay: config.is_relay || config.is_membership_closed,
            edges: BTreeMap::new(),
            backbone_topics: BTreeMap::new(),
            circuits: BTreeMap::new(),
            closing: BTreeSet::new(),
            next_sweep: now + config.timing.idle_edge,
        }
    }

    pub(crate) fn established(&mut self, id: ConnectionId, endpoint: &ConnectedPoint) {
        let (ConnectedPoint::Dialer { address, .. }
        | ConnectedPoint::Listener {
            local_addr: address,
            ..
        }) = endpoint;
        let first_peer = address.iter().find_map(|part| {
            if let Protocol::P2p(peer) = part {
                Some(peer)
            } else {
                None
            }
        });
        if let Some(relay) = first_peer
            && is_relayed(address)
        {
            self.circuits.insert(id, relay);
        }
    }

    /// Records a closed connection. Returns whether this node closed it because it was idle.
    pub(crate) fn closed(&mut self, peer: &PeerId, id: ConnectionId, is_last: bool) -> bool {
        self.circuits.remove(&id);
        is_last && self.closing.remove(peer)
    }
}

impl Task {
    /// Follows the latest plan, and reads the roles of the connected peers again.
    pub(crate) fn follow_plan(&mut self) {
        let now = clock::now();
        let plan = self.plan_updates.borrow_and_update().clone();
        let before = std::mem::replace(&mut self.planned.plan, plan.clone());

        for peer in before.kept.difference(&plan.kept) {
            self.unreserve(*peer);
        }
        for peer in &plan.kept {
            for address in self.topology.addresses(peer) {
                self.swarm
                    .behaviour_mut()
                    .inbound_slots
                    .expect_from(*peer, &address);
            }
            self.reserve(*peer, Vec::new());
        }

        if plan.leaves_bootstrap {
            self.redial.remove_unreserved();
        } else {
            self.add_bootstrap(now);
        }

        self.relays.follow(&plan);
        for peer in &plan.relays {
            if let Some(address) = self.table.direct_address(peer)
                && self.hub.directory.is_up(peer)
            {
                self.relays.identified(now, *peer, address.clone(), false);
            }
        }

        let is_relay = plan.is_relay || self.planned.is_always_relay;
        self.hub.streams.bulk.relay.set_enabled(is_relay);
        self.services().relay.set_status(Some(if is_relay {
            relay::Status::Enable
        } else {
            relay::Status::Disable
        }));

        if before.is_ordinary != plan.is_ordinary {
            self.set_discovery_mode();
        }

        for peer in self.table.peers() {
            self.classify_link(peer);
        }
        for peer in self.discovered() {
            if self.is_edge(&peer) {
                self.services().kad.remove_peer(&peer);
            }
        }
    }

    /// Schedules the bootstrap addresses that are not scheduled yet.
    pub(crate) fn add_bootstrap(&mut self, now: Instant) {
        for address in &self.planned.bootstrap {
            let (target, connected) = match split_peer(address.clone()) {
                (_, Some(peer)) if peer == *self.swarm.local_peer_id() => continue,
                (address, Some(peer)) => {
                    self.configured.add(peer, address);
                    (
                        Target::Peer(peer),
                        self.table.direct_address(&peer).map(|_| peer),
                    )
                }
                (address, None) => (Target::Address(address), None),
            };
            if !self.redial.add(now, target, connected, false) {
                tracing::warn!(%address, "too many bootstrap addresses; ignoring this one");
            }
        }
    }

    /// Sets the Kademlia mode. Only a backbone node that can be dialled is useful as a server.
    pub(crate) fn set_discovery_mode(&mut self) {
        let is_client = self.relays.wants_reservations || self.planned.plan.is_ordinary;
        self.services().kad.set_mode(Some(if is_client {
            Mode::Client
        } else {
            Mode::Server
        }));
    }

    /// Returns whether a connection to this peer has an ordinary end.
    pub(crate) fn is_edge(&self, peer: &PeerId) -> bool {
        self.planned.plan.is_ordinary || self.topology.is_ordinary(peer)
    }

    /// Records a change of a peer's subscriptions.
    pub(crate) fn on_subscription(&mut self, peer: PeerId, topic: TopicHash, is_subscribed: bool) {
        if self
            .topics
            .name(&topic)
            .is_none_or(|name| self.topology.is_edge_topic(name))
        {
            return;
        }
        let topics = self.planned.backbone_topics.entry(peer).or_default();
        if is_subscribed {
            topics.insert(topic);
        } else {
            topics.remove(&topic);
        }
        self.classify_link(peer);
    }

    /// Makes a peer an explicit gossipsub peer while an edge link to it exists, and only then,
    /// because gossipsub redials disconnected explicit peers.
    ///
    /// Gossipsub sends an explicit peer every message of its topics. The backbone therefore treats
    /// an ordinary node that subscribes to the backbone's topics like an unregistered peer, which
    /// competes for a place in the mesh.
    pub(crate) fn classify_link(&mut self, peer: PeerId) {
        let is_connected = self.table.is_connected(&peer);
        if !is_connected {
            self.planned.backbone_topics.remove(&peer);
        }

        let has_backbone_topics = self
            .planned
            .backbone_topics
            .get(&peer)
            .is_some_and(|topics| !topics.is_empty());
        let is_edge = is_connected
            && self.is_edge(&peer)
            && (self.planned.plan.is_ordinary || !has_backbone_topics);

        let gossip = &mut self.swarm.behaviour_mut().services.inner.gossip;
        if is_edge && !self.planned.edges.contains_key(&peer) {
            gossip.add_explicit_peer(&peer);
            let is_meshed = gossip.all_mesh_peers().any(|meshed| *meshed == peer);
            if is_meshed {
                gossip.set_application_score(&peer, PRUNE_SCORE);
            }
            self.planned.edges.insert(peer, is_meshed);
        } else if !is_edge && let Some(was_meshed) = self.planned.edges.remove(&peer) {
            gossip.remove_explicit_peer(&peer);
            if was_meshed {
                gossip.set_application_score(&peer, 0.0);
            }
        }
    }

    /// Closes the edge links that this node dialled and has not needed since the previous sweep.
    pub(crate) fn close_idle(&mut self, now: Instant) {
        self.planned.next_sweep = now + self.timing.idle_edge;
        let mut needed = self.hub.activity.take();
        needed.extend(self.planned.circuits.values().copied());

        for peer in self
            .planned
            .edges
            .keys()
            .filter(|peer| self.table.is_outbound(peer) && !needed.contains(*peer))
        {
            // A peer that is not identified yet has its own deadline.
            let is_kept = !self.hub.directory.is_up(peer)
                || self.redial.keeps(peer)
                || self.topology.is_served(peer);
            if !is_kept && self.planned.closing.insert(*peer) {
                let _span = peer_span(peer).entered();
                tracing::debug!(limit = ?self.timing.idle_edge, "closing connection: it is idle");
                self.hub.counters.node.idle_closed.one();
                // An error means that the peer is already disconnected.
                let _ = self.swarm.disconnect_peer_id(*peer);
            }
        }
    }

    /// Returns a peer's published, configured and discovered addresses.
    pub(crate) fn addresses_of(&self, peer: &PeerId) -> Vec<Multiaddr> {
        [
            self.topology.addresses(peer),
            self.configured.of(peer),
            self.book.of(peer),
        ]
        .concat()
    }

    /// Dials a peer at its direct addresses, and through relays if it has none or says that it
    /// needs them.
    pub(crate) fn dial_public(&mut self, peer: PeerId) {
        let (relayed, mut addresses): (Vec<_>, Vec<_>) =
            self.addresses_of(&peer).into_iter().partition(is_relayed);
        let mut options = DialOpts::peer_id(peer).condition(PeerCondition::NotDialing);

        // A node that cannot be dialled connects to its hubs and to the backbone itself, so they
        // need no relay for it.
        let dials_this_node = self.redial.is_reserved(&peer) || self.topology.is_served(&peer);
        let may_relay = self.planned.plan.is_ordinary || !dials_this_node;
        if !relayed.is_empty() && !self.table.is_connected(&peer) && may_relay {
            if addresses.is_empty() {
                // Try the relays sequentially. Each fails immediately if the peer has no
                // reservation there.
                options = options.override_dial_concurrency_factor(NonZeroU8::MIN);
            }
            addresses.extend(self.circuits_to(&peer));
        }

        // The limit on pending dials is checked during the call, so the exemption can end right
        // after it.
        let is_exempt = !self.redial.is_reserved(&peer) && self.topology.is_assigned(&peer);
        if is_exempt {
            self.swarm.behaviour_mut().limits.bypass_peer_id(&peer);
        }
        self.dial(
            options
                .addresses(addresses)
                .extend_addresses_through_behaviour()
                .build(),
            DialContext::default(),
        );
        if is_exempt {
            self.swarm.behaviour_mut().limits.remove_peer_id(&peer);
        }
    }

    /// Returns the circuits through a peer's own relays, the connected ones first, and then through
    /// this node's.
    fn circuits_to(&self, peer: &PeerId) -> Vec<Multiaddr> {
        let mut theirs = self.topology.relays_of(peer);
        theirs.retain(|relay| relay != self.swarm.local_peer_id());
        theirs.sort_by_key(|relay| !self.table.is_connected(relay));

        let through = |relay: PeerId| {
            let published = || {
                self.addresses_of(&relay)
                    .into_iter()
                    .find(|address| !is_relayed(address))
            };
            Some(circuit_through(
                relay,
                self.table
                    .direct_address(&relay)
                    .cloned()
                    .or_else(published)?,
            ))
        };
        theirs
            .into_iter()
            .filter_map(through)
            .chain(self.relays.circuits())
            .collect()
    }
}
