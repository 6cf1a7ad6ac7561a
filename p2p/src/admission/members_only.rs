//! A behaviour wrapper that offers its protocols only to the members of a private mesh.
//!
//! A guest's connection gets a handler without protocols, and the inner behaviour never sees that
//! connection. The choice is made once per connection, so the swarm task closes a connection whose
//! peer changes between guest and member.

use std::collections::HashMap;
use std::task::{Context, Poll, ready};

use either::Either;
use libp2p::core::Endpoint;
use libp2p::core::transport::PortUse;
use libp2p::swarm::behaviour::{ConnectionClosed, ConnectionEstablished};
use libp2p::swarm::{
    ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, NotifyHandler, THandler,
    THandlerInEvent, THandlerOutEvent, ToSwarm, dummy,
};
use libp2p::{Multiaddr, PeerId};

use crate::peers::remote::{PeerClass, PeerClassifier};

/// Hides guests from the inner behaviour. On a public network it changes nothing.
pub(crate) struct MembersOnly<B> {
    pub(crate) inner: B,
    /// `None` on a public network.
    classifier: Option<PeerClassifier>,
    /// The connections that the inner behaviour knows.
    served: HashMap<ConnectionId, PeerId>,
}

impl<B: NetworkBehaviour> MembersOnly<B> {
    pub(crate) fn new(inner: B, classifier: Option<PeerClassifier>) -> Self {
        Self {
            inner,
            classifier,
            served: HashMap::new(),
        }
    }

    /// Returns whether a connection has the inner behaviour's protocols.
    pub(crate) fn serves(&self, id: ConnectionId) -> bool {
        self.served.contains_key(&id)
    }

    fn handler(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        inner: impl FnOnce(&mut B) -> Result<THandler<B>, ConnectionDenied>,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        if self
            .classifier
            .as_ref()
            .is_some_and(|classifier| classifier.of(&peer) == PeerClass::Unregistered)
        {
            return Ok(Either::Right(dummy::ConnectionHandler));
        }
        let handler = inner(&mut self.inner)?;
        self.served.insert(id, peer);
        Ok(Either::Left(handler))
    }

    /// Counts the peer's served connections other than `id`.
    fn others(&self, peer: PeerId, id: ConnectionId) -> usize {
        self.served
            .iter()
            .filter(|(other, owner)| **owner == peer && **other != id)
            .count()
    }
}

impl<B: NetworkBehaviour> NetworkBehaviour for MembersOnly<B> {
    type ConnectionHandler = Either<THandler<B>, dummy::ConnectionHandler>;
    type ToSwarm = B::ToSwarm;

    fn handle_pending_inbound_connection(
        &mut self,
        id: ConnectionId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<(), ConnectionDenied> {
        self.inner
            .handle_pending_inbound_connection(id, local, remote)
    }

    fn handle_pending_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: Option<PeerId>,
        addresses: &[Multiaddr],
        role: Endpoint,
    ) -> Result<Vec<Multiaddr>, ConnectionDenied> {
        self.inner
            .handle_pending_outbound_connection(id, peer, addresses, role)
    }

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.handler(id, peer, |inner| {
            inner.handle_established_inbound_connection(id, peer, local, remote)
        })
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        address: &Multiaddr,
        role: Endpoint,
        port: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.handler(id, peer, |inner| {
            inner.handle_established_outbound_connection(id, peer, address, role, port)
        })
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        let inner_event = match event {
            FromSwarm::ConnectionEstablished(opened) => {
                if !self.serves(opened.connection_id) {
                    return;
                }
                let other_established = self.others(opened.peer_id, opened.connection_id);
                FromSwarm::ConnectionEstablished(ConnectionEstablished {
                    other_established,
                    ..opened
                })
            }
            FromSwarm::ConnectionClosed(closed) => {
                let Some(peer) = self.served.remove(&closed.connection_id) else {
                    return;
                };
                let remaining_established = self.others(peer, closed.connection_id);
                FromSwarm::ConnectionClosed(ConnectionClosed {
                    remaining_established,
                    ..closed
                })
            }
            FromSwarm::AddressChange(change) if !self.serves(change.connection_id) => return,
            _ => event,
        };

        self.inner.on_swarm_event(inner_event);
    }

    fn on_connection_handler_event(
        &mut self,
        peer: PeerId,
        id: ConnectionId,
        event: THandlerOutEvent<Self>,
    ) {
        match event {
            Either::Left(event) => self.inner.on_connection_handler_event(peer, id, event),
            Either::Right(never) => match never {},
        }
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<ToSwarm<Self::ToSwarm, THandlerInEvent<Self>>> {
        loop {
            match ready!(self.inner.poll(cx)) {
                // Drop this event. A relay may itself listen through other relays, and would
                // otherwise advertise those circuit addresses as its own relay addresses.
                ToSwarm::ExternalAddrConfirmed(_) => {}
                ToSwarm::NotifyHandler {
                    peer_id,
                    handler,
                    event,
                } => {
                    // "Any connection" could be a guest connection, whose handler must not get the
                    // event.
                    let id = match handler {
                        NotifyHandler::One(id) => Some(id).filter(|id| self.serves(*id)),
                        NotifyHandler::Any if self.classifier.is_none() => {
                            return Poll::Ready(ToSwarm::NotifyHandler {
                                peer_id,
                                handler,
                                event: Either::Left(event),
                            });
                        }
                        NotifyHandler::Any => self
                            .served
                            .iter()
                            .filter(|(_, owner)| **owner == peer_id)
                            .map(|(id, _)| *id)
                            .max(),
                    };

                    if let Some(handler) = id.map(NotifyHandler::One) {
                        return Poll::Ready(ToSwarm::NotifyHandler {
                            peer_id,
                            handler,
                            event: Either::Left(event),
                        });
                    }
                }
                action => return Poll::Ready(action.map_in(Either::Left)),
            }
        }
    }
}
