//! Network event handling in the swarm task.

use libp2p::core::{ConnectedPoint, Endpoint};
use libp2p::gossipsub::{self, MessageId};
use libp2p::swarm::{ConnectionId, SwarmEvent};
use libp2p::{Multiaddr, PeerId, identify, relay};

use crate::behaviour::{BehaviourEvent, ServicesEvent};
use crate::clock;
use crate::events::{EVENT_RESERVE, Event, Refusal};
use crate::gossip::{MAX_RECEIVED_GOSSIP_BYTES, ValidationResult};
use crate::logging::{peer_span, with_causes};
use crate::peers::address::{is_credible, is_relayed, through_any_relay};
use crate::peers::address_book::split_peer;
use crate::peers::directory::Direction;
use crate::peers::remote::{PeerClass, Remote};
use crate::peers::table::{Closed, Connection};
use crate::task::Task;
use crate::transport::bulk::Origin;

/// Maximum number of advertised listen addresses accepted from one peer.
const MAX_ADVERTISED_ADDRESSES: usize = 8;
/// No more peers are added to Kademlia once the number of connected peers reaches this multiple of
/// `wanted_peers`.
const DISCOVERY_PEERS_PER_WANTED: usize = 2;
/// A peer from another chain has its protocol version truncated to this many characters in events
/// and logs.
const MAX_SHOWN_CHARS: usize = 80;

impl Task {
    pub(crate) fn on_connection(&mut self, event: SwarmEvent<BehaviourEvent>) {
        match event {
            SwarmEvent::ConnectionEstablished {
                peer_id,
                connection_id,
                endpoint,
                ..
            } => {
                let _span = peer_span(&peer_id).entered();
                let is_dialer = matches!(
                    endpoint,
                    ConnectedPoint::Dialer {
                        role_override: Endpoint::Dialer,
                        ..
                    }
                );
                let direction = if is_dialer {
                    Direction::Outbound
                } else {
                    Direction::Inbound
                };
                let (address, _) = split_peer(endpoint.get_remote_address().clone());
                let address = if endpoint.is_relayed() {
                    through_any_relay()
                } else {
                    address
                };

                tracing::debug!(%address, ?direction, "connection established");
                self.planned.established(connection_id, &endpoint);
                self.on_established(peer_id, connection_id, direction, address);
            }
            SwarmEvent::ConnectionClosed {
                peer_id,
                connection_id,
                cause,
                ..
            } => {
                let _span = peer_span(&peer_id).entered();
                let cause = cause.as_ref().map(tracing::field::display);
                tracing::debug!(cause, "connection closed");
                self.on_closed(peer_id, connection_id);
            }
            SwarmEvent::OutgoingConnectionError {
                connection_id,
                peer_id,
                error,
            } => {
                let context = self.dials.remove(&connection_id).unwrap_or_default();
                self.dial_failed(peer_id, context, &error);
            }
            SwarmEvent::IncomingConnectionError {
                error,
                send_back_addr,
                peer_id,
                ..
            } => {
                // The peer is unknown until the handshake has ended.
                let _span = peer_id.map(|peer| peer_span(&peer).entered());
                tracing::debug!(reason = with_causes(&error), address = %send_back_addr, "inbound connection failed");
                self.count().inbound_failures.one();
            }
            // Update the listen addresses for a relay reservation, but emit no event.
            SwarmEvent::NewListenAddr { address, .. }
            | SwarmEvent::ExpiredListenAddr { address, .. }
                if is_relayed(&address) =>
            {
                self.publish_listening();
            }
            SwarmEvent::NewListenAddr { address, .. } => {
                self.publish_listening();
                self.emit(Event::Listening { address });
            }
            SwarmEvent::ExpiredListenAddr { address, .. } => {
                self.publish_listening();
                self.emit(Event::ListenClosed { address });
            }
            SwarmEvent::ListenerClosed {
                listener_id,
                reason,
                ..
            } => {
                self.publish_listening();
                if !self.relays.listener_closed(clock::now(), listener_id)
                    && let Err(error) = reason
                {
                    tracing::warn!(%error, "listener closed");
                }
            }
            SwarmEvent::ListenerError { error, .. } => {
                tracing::warn!(%error, "listener failed");
            }
            _ => {}
        }
    }

    fn publish_listening(&self) {
        self.hub
            .directory
            .set_listening(self.swarm.listeners().cloned().collect());
    }

    fn on_established(
        &mut self,
        peer: PeerId,
        id: ConnectionId,
        direction: Direction,
        address: Multiaddr,
    ) {
        let context = self.dials.remove(&id).unwrap_or_default();
        // Remember the dialled address, except after a hole punch. A normal dial cannot use the
        // NAT's temporary mapping, and would collide with the next hole punch.
        if direction == Direction::Outbound && context.hole_punch.is_none() {
            self.book.add(peer, address.clone());
        }

        let origin = match (self.planned.circuits.get(&id), direction) {
            (Some(relay), _) => Origin::Relayed(*relay),
            (None, Direction::Inbound) => Origin::Accepted,
            (None, Direction::Outbound) if context.hole_punch.is_some() => Origin::Punched,
            (None, Direction::Outbound) => Origin::Dialled,
        };
        let bulk = &self.hub.streams.bulk;
        bulk.main_established(peer, id, address.clone(), origin);

        let connection = Connection {
            id,
            direction,
            address,
            since: clock::now(),
            ping_failures: 0,
        };
        let duplicate = self.table.established(peer, connection);
        // Closing either of two crossed circuits could break a transfer that has just begun.
        let keeps_both =
            self.table.has_crossed_circuits(&peer) && self.hub.streams.uses_circuit(&peer);
        if let Some(duplicate) = duplicate
            && !keeps_both
        {
            tracing::debug!("closing connection: it duplicates another");
            self.count().duplicates_closed.one();
            bulk.main_closed(peer, duplicate);
            self.swarm.close_connection(duplicate);
        }

        if self.table.direct_address(&peer).is_some() {
            self.redial.connected(peer, context.target.as_ref());
        }
        self.hub.activity.touch(peer);
        self.choose_path(clock::now(), peer);
        self.classify_link(peer);
        if self.hub.is_membership_closed {
            self.on_private_connection(peer, id, direction);
        }

        if let Some(outcome) = context.outcome {
            let _ = outcome.send(Ok(()));
        }
        self.refresh(&peer);
    }

    fn on_closed(&mut self, peer: PeerId, id: ConnectionId) {
        let closed = self.table.closed(&peer, id);
        self.hub.streams.bulk.main_closed(peer, id);
        self.hole_punches.connection_closed(id);
        let was_idle = self
            .planned
            .closed(&peer, id, closed != Closed::OthersRemain);
        self.choose_path(clock::now(), peer);
        self.classify_link(peer);

        if self.table.direct_address(&peer).is_none() {
            self.relays.disconnected(&peer);
            self.redial.disconnected(clock::now(), &peer);
        }
        if self.hub.is_membership_closed {
            self.on_private_connection_closed(peer, id);
        }

        match closed {
            Closed::Unknown => return,
            Closed::OthersRemain => return self.refresh(&peer),
            Closed::LastVerified => {
                self.hub.directory.set_down(peer);
                self.emit(if was_idle {
                    Event::PeerIdle { peer }
                } else {
                    Event::PeerDown { peer }
                });
            }
            Closed::LastUnverified => self.hub.directory.dial_failed(peer),
        }
        self.strikes.disconnected(&peer);
    }

    /// Updates a peer's entry in the shared directory.
    pub(crate) fn refresh(&self, peer: &PeerId) {
        if let Some(info) = self.table.info(peer, self.redial.is_reserved(peer)) {
            self.hub.directory.update(*peer, |entry| *entry = info);
        }
    }

    pub(crate) fn on_service(&mut self, event: ServicesEvent) {
        match event {
            ServicesEvent::Identify(identify::Event::Received {
                peer_id,
                connection_id,
                info,
            }) => {
                let _span = peer_span(&peer_id).entered();
                self.on_observed(peer_id, connection_id, &info.observed_addr);
                self.on_identified(peer_id, info);
            }
            ServicesEvent::Ping(ping) => {
                if self
                    .table
                    .pinged(&ping.peer, ping.connection, ping.result.ok())
                {
                    let _span = peer_span(&ping.peer).entered();
                    tracing::debug!("closing connection: the peer does not answer pings");
                    self.count().ping_timeouts.one();
                    self.swarm.close_connection(ping.connection);
                }
                self.refresh(&ping.peer);
            }
            ServicesEvent::Gossip(gossipsub::Event::Message {
                propagation_source,
                message_id,
                message,
            }) => {
                self.on_gossip(propagation_source, &message_id, message);
            }
            ServicesEvent::Gossip(gossipsub::Event::Subscribed { peer_id, topic, .. }) => {
                self.on_subscription(peer_id, topic, true);
            }
            ServicesEvent::Gossip(gossipsub::Event::Unsubscribed { peer_id, topic, .. }) => {
                self.on_subscription(peer_id, topic, false);
            }
            ServicesEvent::Gossip(gossipsub::Event::SlowPeer { peer_id, .. }) => {
                self.on_slow_peer(peer_id);
            }
            _ => {}
        }
    }

    fn on_slow_peer(&mut self, peer: PeerId) {
        let _span = peer_span(&peer).entered();
        tracing::debug!("dropped gossip messages for a slow peer");
        if self.slow_peers.report(clock::now(), peer) {
            tracing::info!(%peer, "closing connection: the peer does not read gossip");
            // This fails only if the peer has disconnected already.
            let _ = self.swarm.disconnect_peer_id(peer);
        }
    }

    fn on_identified(&mut self, peer: PeerId, info: identify::Info) {
        if info.protocol_version != self.protocol_version {
            self.count().foreign_chain.one();
            let theirs: String = info
                .protocol_version
                .chars()
                .take(MAX_SHOWN_CHARS)
                .collect();
            tracing::debug!(?theirs, ours = ?self.protocol_version, "refused peer: it belongs to another network");
            self.refuse(clock::now(), peer, Refusal::ForeignChain { theirs });
            return;
        }

        self.note_version(peer, crate::Version::parse(&info.agent_version));
        if let Some(remote) = self.table.direct_address(&peer).cloned() {
            let is_relay = info.protocols.contains(&relay::HOP_PROTOCOL_NAME);
            self.relays
                .identified(clock::now(), peer, remote.clone(), is_relay);
            self.note_addresses(peer, &remote, info);
        }
        self.verify(peer);
    }

    fn note_version(&mut self, peer: PeerId, version: Option<crate::Version>) {
        let was_usable = self.hub.directory.is_usable(&peer, self.hub.version);
        if self.table.set_version(&peer, version) {
            if let Some(version) = version
                && let Err(reason) = self.hub.version.check(version)
            {
                tracing::debug!(%reason, "peer has an incompatible version");
            }
            self.refresh(&peer);
        }
        if was_usable != self.hub.directory.is_usable(&peer, self.hub.version) {
            self.hub.directory.changes.send_replace(());
        }
    }

    /// Makes a connected peer available to lanes and to the application.
    pub(crate) fn verify(&mut self, peer: PeerId) {
        self.redial.accepted(&peer);
        if self.table.verify(&peer)
            && let Some(info) = self.table.info(&peer, self.redial.is_reserved(&peer))
        {
            self.hub.directory.set_up(info);
            self.count().peers_connected.one();
            self.emit(Event::PeerUp { peer });
        }
    }

    /// Records a peer's advertised listen addresses. `remote` is the observed address of its
    /// connection.
    fn note_addresses(&mut self, peer: PeerId, remote: &Multiaddr, info: identify::Info) {
        // Each peer added to Kademlia triggers further lookups, so stop adding once enough are
        // connected.
        let has_capacity = self.table.verified_count()
            < self
                .wanted_peers()
                .saturating_mul(DISCOVERY_PEERS_PER_WANTED);
        let serves_discovery =
            has_capacity && info.protocols.contains(&self.kad_protocol) && !self.is_edge(&peer);
        // Store addresses only for registered peers, so that a Sybil attack with free identities
        // evicts nothing.
        let is_kept = self.hub.classifier.of(&peer) >= PeerClass::Member;

        for address in info
            .listen_addrs
            .into_iter()
            .filter(|advertised| is_credible(advertised, remote))
            .take(MAX_ADVERTISED_ADDRESSES)
        {
            let (address, _) = split_peer(address);
            if is_kept {
                self.book.add(peer, address.clone());
            }
            if serves_discovery {
                self.services().kad.add_address(&peer, address);
            }
        }
    }

    fn on_gossip(&mut self, from: PeerId, id: &MessageId, message: gossipsub::Message) {
        // No node publishes such a message, and forwarding it could end the next peer's stream.
        if message.data.len() > MAX_RECEIVED_GOSSIP_BYTES {
            let _span = peer_span(&from).entered();
            tracing::debug!(bytes = message.data.len(), "rejected gossip: too large");
            self.count().gossip_rejected.one();
            self.report_validation(id, &from, ValidationResult::Reject);
            return;
        }

        let room = self.events.capacity() > EVENT_RESERVE;
        let name = self.topics.name(&message.topic).map(str::to_owned);

        // Treat a reserved peer like a validator, so that it has a share of the queue that no other
        // peer can use.
        let class = if self.redial.is_reserved(&from) {
            PeerClass::Validator
        } else {
            self.hub.classifier.of(&from)
        };
        let remote = Remote {
            peer: from,
            prefix: self.hub.directory.prefix(&from),
            class,
        };

        let token = if name.is_some() && room {
            self.validations.add(clock::now(), id.clone(), remote)
        } else {
            None
        };
        let reason = if name.is_some() {
            "too many await validation"
        } else {
            "unknown topic"
        };
        let (Some(topic), Some(token)) = (name, token) else {
            let _span = peer_span(&from).entered();
            tracing::debug!(reason, is_queue_full = !room, "dropped gossip message");
            self.message_ids.on_dropped(clock::now(), &message);
            self.count().gossip_dropped.one();
            self.report_validation(id, &from, ValidationResult::Ignore);
            return;
        };

        self.count().gossip_received.one();
        self.emit(Event::Gossip {
            topic,
            from,
            data: message.data.into(),
            token,
        });
    }

    pub(crate) fn report_validation(
        &mut self,
        id: &MessageId,
        from: &PeerId,
        validation: ValidationResult,
    ) {
        let was_cached =
            self.services()
                .gossip
                .report_message_validation_result(id, from, validation.into());
        if !was_cached {
            self.count().validations_late.one();
        }
    }
}
