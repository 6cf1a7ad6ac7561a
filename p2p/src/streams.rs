//! Stream routing between a peer's direct and relayed connections.
//!
//! `libp2p_stream` opens a stream on a random connection to the peer, and does not say on which one
//! a stream arrived. This module runs one instance for direct connections and one for relayed ones.
//! A new stream then takes the direct path if there is one, and a replaced circuit can be closed
//! once its last stream has ended.

use std::collections::{BTreeSet, HashSet};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::{AsyncRead, AsyncWrite, StreamExt as _};
use libp2p::core::Endpoint;
use libp2p::core::transport::PortUse;
use libp2p::swarm::{
    ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, THandler, THandlerInEvent,
    THandlerOutEvent, ToSwarm,
};
use libp2p::{Multiaddr, PeerId, Stream, StreamProtocol};
use libp2p_stream::{AlreadyRegistered, Control, IncomingStreams, OpenStreamError};
use tokio::sync::watch;

use crate::activity::{Activity, InFlight};
use crate::address::is_relayed;

/// The network behaviour behind [`Streams`].
#[derive(Default)]
pub(crate) struct Behaviour {
    direct: libp2p_stream::Behaviour,
    relayed: libp2p_stream::Behaviour,
}

impl Behaviour {
    fn of(&mut self, is_relayed: bool) -> &mut libp2p_stream::Behaviour {
        if is_relayed {
            &mut self.relayed
        } else {
            &mut self.direct
        }
    }
}

impl NetworkBehaviour for Behaviour {
    type ConnectionHandler = THandler<libp2p_stream::Behaviour>;
    type ToSwarm = ();

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.of(is_relayed(local))
            .handle_established_inbound_connection(id, peer, local, remote)
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        address: &Multiaddr,
        role: Endpoint,
        port: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.of(is_relayed(address))
            .handle_established_outbound_connection(id, peer, address, role, port)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        if let FromSwarm::ConnectionEstablished(opened) = event {
            return self.of(opened.endpoint.is_relayed()).on_swarm_event(event);
        }
        self.direct.on_swarm_event(event);
        self.relayed.on_swarm_event(event);
    }

    fn on_connection_handler_event(
        &mut self,
        _: PeerId,
        _: ConnectionId,
        event: THandlerOutEvent<Self>,
    ) {
        match event {}
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<(), THandlerInEvent<Self>>> {
        match self.direct.poll(cx) {
            Poll::Pending => self.relayed.poll(cx),
            ready => ready,
        }
    }
}

/// The handle for opening and accepting streams.
pub(crate) struct Streams {
    direct: Control,
    relayed: Control,
    /// The peers that are connected only through a relay.
    relayed_peers: watch::Sender<BTreeSet<PeerId>>,
    /// The streams on relayed connections.
    on_circuits: Activity,
}

impl Streams {
    pub(crate) fn new(behaviour: &Behaviour) -> Self {
        Self {
            direct: behaviour.direct.new_control(),
            relayed: behaviour.relayed.new_control(),
            relayed_peers: watch::Sender::default(),
            on_circuits: Activity::default(),
        }
    }

    /// Records whether a peer is connected only through a relay.
    pub(crate) fn set_relayed(&self, peer: PeerId, is_relayed: bool) {
        self.relayed_peers.send_if_modified(|peers| {
            if is_relayed {
                peers.insert(peer)
            } else {
                peers.remove(&peer)
            }
        });
    }

    /// Waits until the peer's path no longer matches `was_relayed`. A disconnected peer counts as
    /// not relayed.
    pub(crate) async fn path_changed(&self, peer: PeerId, was_relayed: bool) {
        // This cannot fail, because `self` holds the sender.
        let _ = self
            .relayed_peers
            .subscribe()
            .wait_for(|peers| peers.contains(&peer) != was_relayed)
            .await;
    }

    /// Returns whether a peer has a stream on a relayed connection.
    pub(crate) fn uses_circuit(&self, peer: &PeerId) -> bool {
        self.on_circuits.is_busy(peer)
    }

    /// Returns the peers that have had a stream on a relayed connection since the previous call.
    pub(crate) fn take_circuit_users(&self) -> HashSet<PeerId> {
        self.on_circuits.take()
    }

    /// Opens a stream on the best path. Fails if the path changes first, because the connection may
    /// be gone.
    pub(crate) async fn open(
        &self,
        peer: PeerId,
        protocol: StreamProtocol,
    ) -> Result<PeerStream, OpenStreamError> {
        let is_relayed = self.relayed_peers.borrow().contains(&peer);
        let circuit_use = if is_relayed {
            Some(self.on_circuits.begin(peer))
        } else {
            None
        };
        let mut control = if is_relayed {
            self.relayed.clone()
        } else {
            self.direct.clone()
        };
        tokio::select! {
            biased;
            opened = control.open_stream(peer, protocol) => Ok(PeerStream { stream: opened?, circuit_use }),
            () = self.path_changed(peer, is_relayed) => Err(io::Error::from(io::ErrorKind::Interrupted).into()),
        }
    }

    /// Starts accepting a protocol on both paths.
    pub(crate) fn accept(&self, protocol: StreamProtocol) -> Result<Incoming, AlreadyRegistered> {
        Ok(Incoming {
            direct: self.direct.clone().accept(protocol.clone())?,
            relayed: self.relayed.clone().accept(protocol)?,
            on_circuits: self.on_circuits.clone(),
        })
    }
}

/// The streams that peers open for one protocol.
pub(crate) struct Incoming {
    direct: IncomingStreams,
    relayed: IncomingStreams,
    on_circuits: Activity,
}

impl Incoming {
    /// Waits for a stream. This is cancel-safe.
    pub(crate) async fn next(&mut self) -> Option<(PeerId, PeerStream)> {
        let (next, is_relayed) = tokio::select! {
            next = self.direct.next() => (next, false),
            next = self.relayed.next() => (next, true),
        };
        let (peer, stream) = next?;
        let circuit_use = if is_relayed {
            Some(self.on_circuits.begin(peer))
        } else {
            None
        };
        Some((
            peer,
            PeerStream {
                stream,
                circuit_use,
            },
        ))
    }
}

/// A stream to a peer. If it goes through a relay, it keeps that circuit open.
#[derive(Debug)]
pub struct PeerStream {
    stream: Stream,
    circuit_use: Option<InFlight>,
}

impl PeerStream {
    pub(crate) fn is_relayed(&self) -> bool {
        self.circuit_use.is_some()
    }
}

impl AsyncRead for PeerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for PeerStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buffer)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_close(cx)
    }
}
