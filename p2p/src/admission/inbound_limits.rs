//! Connection limits by peer class. Part of the inbound capacity is reserved for registered nodes,
//! and validators have separate capacity. Peers that the topology assigns to this node are exempt,
//! but the ordinary ones among them have their own, larger pool.

use std::collections::{HashMap, HashSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use libp2p::core::Endpoint;
use libp2p::core::transport::PortUse;
use libp2p::swarm::behaviour::{
    ConnectionClosed, ConnectionEstablished, DialFailure, ListenFailure,
};
use libp2p::swarm::{
    CloseConnection, ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, THandler,
    THandlerInEvent, THandlerOutEvent, ToSwarm, dummy,
};
use libp2p::{Multiaddr, PeerId};

use super::guest_eviction::{self, Guest};
use super::known_hosts::KnownHosts;
use super::prefix_eviction::replace_crowded;
use crate::clock::{self, Instant};
use crate::config::{Config, Limits};
use crate::logging::peer_span;
use crate::peers::address::ip_of;
use crate::peers::address_prefix::AddressPrefix;
use crate::peers::remote::{PeerClass, PeerClassifier, Remote, is_limited_prefix};
use crate::peers::topology::Topology;
use crate::shares::{Pool, Shares};

/// Per-prefix share. One address prefix may use `1 / PREFIX_SHARE_DIVISOR` of the concurrent
/// handshakes. Its unregistered peers may use the same fraction of the inbound connections.
const PREFIX_SHARE_DIVISOR: usize = 8;
/// Maximum number of handshakes per minute from one address prefix. Each handshake costs CPU time.
const HANDSHAKES_PER_MINUTE: usize = 240;
/// Handshake rate limit for local addresses. It is higher because all nodes of a local testnet
/// share it.
const LOCAL_HANDSHAKES_PER_MINUTE: usize = 6_000;
const MINUTE: Duration = Duration::from_secs(60);
/// `1 / MEMBER_SHARE_DIVISOR` of the inbound connections is reserved for registered nodes.
const MEMBER_SHARE_DIVISOR: usize = 4;
/// Inbound connections in a private mesh: 32 guests, at most 16 of them from one address prefix,
/// and all members.
const PRIVATE_SHARES: Shares = Shares {
    of_peer: usize::MAX,
    of_prefix: 16,
    of_unregistered: 32,
    of_all: 256,
};
/// Inbound connections of assigned ordinary nodes. Registered nodes get four times `of_prefix`,
/// which makes 256. The total leaves a quarter of the hard limit to other peers.
const ASSIGNED_SHARES: Shares = Shares {
    of_peer: usize::MAX,
    of_prefix: 64,
    of_unregistered: 0,
    of_all: 3_072,
};

/// Error returned when a connection is denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NoSlot {
    #[error("too many handshakes, in total or from this address prefix")]
    Handshakes,
    #[error("inbound connection limit reached for this peer or its address prefix")]
    Connections,
    #[error("connection limit reached")]
    Total,
}

/// Tracks inbound handshakes and connections by origin.
#[derive(Debug)]
struct InboundSlots {
    /// Maximum concurrent handshakes per peer class.
    handshakes_max: usize,
    shares: Shares,
    handshakes: HashMap<ConnectionId, (PeerClass, AddressPrefix)>,
    /// Start of the current one-minute rate-limit window.
    minute: Option<Instant>,
    /// Number of handshakes in the current window, per pool and prefix.
    of_minute: HashMap<(PeerClass, AddressPrefix), usize>,
    connections: HashMap<ConnectionId, (PeerId, AddressPrefix)>,
    /// When each of `connections` was established. Only a private mesh records this.
    established: HashMap<ConnectionId, Instant>,
    /// The connections that were evicted and must be closed.
    evicted: Vec<(PeerId, ConnectionId)>,
    /// The connections of assigned ordinary nodes, and their pool.
    assigned: HashMap<ConnectionId, Remote>,
    assigned_pool: Pool,
}

impl InboundSlots {
    fn new(limits: &Limits) -> Self {
        let inbound = size(limits.inbound_max);
        let handshakes = size(limits.pending_inbound_max);
        let of_unregistered = inbound
            .saturating_sub(inbound / MEMBER_SHARE_DIVISOR)
            .max(1);
        Self {
            handshakes_max: handshakes,
            // The per-peer limit is enforced separately, for both directions.
            shares: Shares {
                of_peer: usize::MAX,
                of_prefix: (inbound / PREFIX_SHARE_DIVISOR).max(1),
                of_unregistered,
                of_all: inbound,
            },
            handshakes: HashMap::new(),
            minute: None,
            of_minute: HashMap::new(),
            connections: HashMap::new(),
            established: HashMap::new(),
            evicted: Vec::new(),
            assigned: HashMap::new(),
            assigned_pool: Pool::new(ASSIGNED_SHARES),
        }
    }

    /// Admits a handshake from the general pool. If that pool is full, falls back to the pool
    /// reserved for the peer's class. The `class` closure looks up the class by address.
    fn on_handshake(
        &mut self,
        now: Instant,
        id: ConnectionId,
        prefix: AddressPrefix,
        class: impl FnOnce() -> PeerClass,
    ) -> Result<(), NoSlot> {
        if self
            .minute
            .is_none_or(|since| now.saturating_duration_since(since) >= MINUTE)
        {
            self.minute = Some(now);
            self.of_minute.clear();
        }
        self.begin(id, PeerClass::Unregistered, prefix)
            .or_else(|_| self.begin(id, class(), prefix))
    }

    fn begin(
        &mut self,
        id: ConnectionId,
        pool_class: PeerClass,
        prefix: AddressPrefix,
    ) -> Result<(), NoSlot> {
        let (at_once_max, in_minute_max) = match (is_limited_prefix(prefix), pool_class) {
            (false, _) => (usize::MAX, LOCAL_HANDSHAKES_PER_MINUTE),
            // Allow only one concurrent handshake per prefix from this pool. An attacker can
            // register many nodes cheaply, but cannot get many address prefixes.
            (true, PeerClass::Member) => (1, HANDSHAKES_PER_MINUTE),
            (true, _) => (
                (self.handshakes_max / PREFIX_SHARE_DIVISOR).max(1),
                HANDSHAKES_PER_MINUTE,
            ),
        };

        let in_pool = || {
            self.handshakes
                .values()
                .filter(|(class, _)| *class == pool_class)
        };
        if in_pool().count() >= self.handshakes_max
            || in_pool().filter(|(_, other)| *other == prefix).count() >= at_once_max
        {
            tracing::debug!(
                ?prefix,
                limit = self.handshakes_max,
                prefix_limit = at_once_max,
                "handshake pool is full"
            );
            return Err(NoSlot::Handshakes);
        }

        let in_minute = self.of_minute.entry((pool_class, prefix)).or_default();
        if *in_minute >= in_minute_max {
            tracing::debug!(
                ?prefix,
                limit_per_minute = in_minute_max,
                "handshake rate limit reached"
            );
            return Err(NoSlot::Handshakes);
        }

        *in_minute = in_minute.saturating_add(1);
        self.handshakes.insert(id, (pool_class, prefix));
        Ok(())
    }

    /// Admits an established connection. All existing connections are reclassified first, because a
    /// peer may have registered since it connected.
    fn on_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        prefix: AddressPrefix,
        classifier: &PeerClassifier,
    ) -> Result<(), NoSlot> {
        self.handshakes.remove(&id);

        let mut pool = Pool::new(self.shares);
        let remote = |peer, prefix| Remote {
            peer,
            prefix,
            class: classifier.of(&peer),
        };
        for (peer, prefix) in self.connections.values() {
            pool.add(&remote(*peer, *prefix), 1);
        }

        if !pool.take(&remote(peer, prefix), 1) {
            let _span = peer_span(&peer).entered();
            tracing::debug!(?prefix, open = self.connections.len(), limits = ?self.shares, "no free inbound slot");
            return Err(NoSlot::Connections);
        }
        self.connections.insert(id, (peer, prefix));
        Ok(())
    }

    /// Admits an established connection on a public network. If there is no room, it may evict a
    /// connection from an address prefix that has many.
    fn on_public_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        prefix: AddressPrefix,
        classifier: &PeerClassifier,
    ) -> Result<(), NoSlot> {
        if self.on_connection(id, peer, prefix, classifier).is_ok() {
            return Ok(());
        }

        let remote = |peer, prefix| Remote {
            peer,
            prefix,
            class: classifier.of(&peer),
        };
        let mut held: HashMap<ConnectionId, Remote> = self
            .connections
            .iter()
            .map(|(&id, &(peer, prefix))| (id, remote(peer, prefix)))
            .collect();
        let mut pool = Pool::new(self.shares);
        for other in held.values() {
            pool.add(other, 1);
        }

        let (evicted, victim) = replace_crowded(&mut pool, &mut held, &remote(peer, prefix))
            .ok_or(NoSlot::Connections)?;
        self.connections.remove(&victim);
        self.evicted.push((evicted, victim));
        self.connections.insert(id, (peer, prefix));
        Ok(())
    }

    /// Admits an established connection in a private mesh. If there is no room, it may evict a
    /// guest.
    fn on_private_connection(
        &mut self,
        now: Instant,
        id: ConnectionId,
        peer: PeerId,
        prefix: AddressPrefix,
        classifier: &PeerClassifier,
    ) -> Result<(), NoSlot> {
        if self.on_connection(id, peer, prefix, classifier).is_err() {
            let guests = self
                .connections
                .iter()
                .filter_map(|(&id, &(peer, prefix))| {
                    let age = now.saturating_duration_since(*self.established.get(&id)?);
                    (classifier.of(&peer) == PeerClass::Unregistered).then_some(Guest {
                        id,
                        prefix,
                        age,
                    })
                });

            let victim = guest_eviction::victim(&guests.collect::<Vec<_>>(), prefix)
                .ok_or(NoSlot::Connections)?;
            self.evicted.extend(
                self.connections
                    .remove(&victim)
                    .map(|(guest, _)| (guest, victim)),
            );
            self.on_connection(id, peer, prefix, classifier)?;
        }

        self.established.insert(id, now);
        Ok(())
    }

    /// Moves an assigned peer's connection out of the general pool. Fails if it is ordinary, its
    /// pool is full, and no other prefix is more crowded.
    fn on_assigned(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        prefix: AddressPrefix,
        is_ordinary: bool,
    ) -> Result<(), NoSlot> {
        let remote = Remote {
            peer,
            prefix,
            class: PeerClass::Member,
        };
        if is_ordinary && !self.assigned_pool.take(&remote, 1) {
            let evicted = replace_crowded(&mut self.assigned_pool, &mut self.assigned, &remote);
            self.evicted.push(evicted.ok_or(NoSlot::Connections)?);
        }
        self.on_end(&id);
        if is_ordinary {
            self.assigned.insert(id, remote);
        }
        Ok(())
    }

    fn on_end(&mut self, id: &ConnectionId) {
        self.handshakes.remove(id);
        self.connections.remove(id);
        self.established.remove(id);
        if let Some(remote) = self.assigned.remove(id) {
            self.assigned_pool.give_back(&remote, 1);
        }
    }
}

fn size(limit: u32) -> usize {
    usize::try_from(limit).unwrap_or(usize::MAX)
}

/// A network behaviour that denies connections over the limits.
pub(crate) struct Behaviour {
    inbound_slots: InboundSlots,
    hosts: KnownHosts,
    classifier: PeerClassifier,
    topology: Arc<dyn Topology>,
    /// The reserved peers, which are exempt from `connections_max`.
    pub(crate) reserved: HashSet<PeerId>,
    /// The connections in both directions that count towards `connections_max`.
    counted: HashMap<ConnectionId, PeerId>,
    connections_max: usize,
    is_membership_closed: bool,
}

impl Behaviour {
    pub(crate) fn new(config: &Config) -> Self {
        let mut inbound_slots = InboundSlots::new(&config.limits);
        let mut connections_max = size(config.limits.connections_max);
        if config.is_membership_closed {
            // The members must not use up the guests' connections, which have their own limit.
            inbound_slots.shares = PRIVATE_SHARES;
            connections_max = usize::MAX;
        }

        Self {
            inbound_slots,
            hosts: KnownHosts::default(),
            classifier: config.classifier.clone(),
            topology: Arc::clone(&config.topology),
            reserved: HashSet::new(),
            counted: HashMap::new(),
            connections_max,
            is_membership_closed: config.is_membership_closed,
        }
    }

    /// Checks `connections_max` for an unassigned peer. Connections stop counting once their peers
    /// are assigned.
    fn check_total(&mut self, peer: &PeerId) -> Result<(), ConnectionDenied> {
        for (id, (other, prefix)) in self.inbound_slots.connections.clone() {
            if self.topology.is_assigned(&other) {
                // After an error, the connection stays in the general pool.
                let _ = self.inbound_slots.on_assigned(
                    id,
                    other,
                    prefix,
                    self.topology.is_ordinary(&other),
                );
            }
        }

        if self.counted.len() < self.connections_max || self.reserved.contains(peer) {
            return Ok(());
        }
        self.counted
            .retain(|_, other| !self.reserved.contains(other) && !self.topology.is_assigned(other));
        if self.counted.len() < self.connections_max {
            return Ok(());
        }

        let _span = peer_span(peer).entered();
        tracing::debug!(
            open = self.counted.len(),
            limit = self.connections_max,
            "refused connection: limit reached"
        );
        Err(ConnectionDenied::new(NoSlot::Total))
    }

    /// Records a peer's IP address. Handshakes from that address can then use the capacity reserved
    /// for the peer's class.
    pub(crate) fn expect_from(&mut self, peer: PeerId, address: &Multiaddr) {
        if let Some(host) = ip_of(address) {
            self.hosts.note(peer, host, &self.classifier);
        }
    }
}

impl NetworkBehaviour for Behaviour {
    type ConnectionHandler = dummy::ConnectionHandler;
    type ToSwarm = Infallible;

    fn handle_pending_inbound_connection(
        &mut self,
        id: ConnectionId,
        _: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<(), ConnectionDenied> {
        let class = || match ip_of(remote) {
            Some(host) => self.hosts.class(host, &self.classifier),
            None => PeerClass::Unregistered,
        };
        self.inbound_slots
            .on_handshake(clock::now(), id, AddressPrefix::of(remote), class)
            .map_err(ConnectionDenied::new)
    }

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        _: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        if self.topology.is_assigned(&peer) {
            self.inbound_slots
                .on_assigned(
                    id,
                    peer,
                    AddressPrefix::of(remote),
                    self.topology.is_ordinary(&peer),
                )
                .map_err(ConnectionDenied::new)?;
            return Ok(dummy::ConnectionHandler);
        }

        self.check_total(&peer)?;
        let prefix = AddressPrefix::of(remote);
        let admitted = if self.is_membership_closed {
            self.inbound_slots.on_private_connection(
                clock::now(),
                id,
                peer,
                prefix,
                &self.classifier,
            )
        } else {
            self.inbound_slots
                .on_public_connection(id, peer, prefix, &self.classifier)
        };
        admitted.map_err(ConnectionDenied::new)?;
        Ok(dummy::ConnectionHandler)
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        remote: &Multiaddr,
        role: Endpoint,
        _: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        // A hole punch replaces an inbound circuit, so it must not escape the inbound limits.
        if role == Endpoint::Listener {
            return self.handle_established_inbound_connection(id, peer, remote, remote);
        }
        if !self.topology.is_assigned(&peer) {
            self.check_total(&peer)?;
        }
        Ok(dummy::ConnectionHandler)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        // Also record the address on close, because the peer may have registered since it
        // connected.
        if let FromSwarm::ConnectionEstablished(ConnectionEstablished {
            peer_id, endpoint, ..
        })
        | FromSwarm::ConnectionClosed(ConnectionClosed {
            peer_id, endpoint, ..
        }) = event
            && !endpoint.is_relayed()
            && self.classifier.of(&peer_id) > PeerClass::Unregistered
        {
            self.expect_from(peer_id, endpoint.get_remote_address());
        }

        match event {
            FromSwarm::ConnectionEstablished(ConnectionEstablished {
                peer_id,
                connection_id,
                ..
            }) => {
                self.counted.insert(connection_id, peer_id);
            }
            FromSwarm::ConnectionClosed(ConnectionClosed { connection_id, .. })
            | FromSwarm::DialFailure(DialFailure { connection_id, .. })
            | FromSwarm::ListenFailure(ListenFailure { connection_id, .. }) => {
                self.counted.remove(&connection_id);
                self.inbound_slots.on_end(&connection_id);
            }
            _ => {}
        }
    }

    fn on_connection_handler_event(
        &mut self,
        _: PeerId,
        _: ConnectionId,
        event: THandlerOutEvent<Self>,
    ) {
        match event {}
    }

    fn poll(&mut self, _: &mut Context<'_>) -> Poll<ToSwarm<Self::ToSwarm, THandlerInEvent<Self>>> {
        // The swarm polls its behaviours after each new connection, so no waker is needed.
        let Some((peer_id, id)) = self.inbound_slots.evicted.pop() else {
            return Poll::Pending;
        };
        let _span = peer_span(&peer_id).entered();
        tracing::debug!(
            "closing connection: evicted for another peer at the inbound connection limit"
        );
        Poll::Ready(ToSwarm::CloseConnection {
            peer_id,
            connection: CloseConnection::One(id),
        })
    }
}

#[cfg(test)]
mod tests;
