//! Stream routing between a peer's direct, relayed and bulk connections.
//!
//! `libp2p_stream` opens a stream on a random connection to the peer, and does not say on which one
//! a stream arrived. This module runs one instance for direct connections and one for relayed ones.
//! A new stream then takes the direct path if there is one, and a replaced circuit can be closed
//! once its last stream has ended.

use std::collections::{BTreeSet, HashSet};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::{AsyncRead, AsyncWrite, StreamExt as _};
use libp2p::core::Endpoint;
use libp2p::core::muxing::SubstreamBox;
use libp2p::core::transport::PortUse;
use libp2p::swarm::{
    ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, THandler, THandlerInEvent,
    THandlerOutEvent, ToSwarm,
};
use libp2p::{Multiaddr, PeerId, Stream, StreamProtocol};
use libp2p_stream::{AlreadyRegistered, Control, IncomingStreams, OpenStreamError};
use tokio::sync::{mpsc, watch};

use crate::lane::Lane;
use crate::peers::activity::{Activity, InFlight};
use crate::peers::address::is_relayed;
use crate::transport::bulk::{Bulk, BulkStream};

/// The network behaviour behind [`Streams`].
#[derive(Default)]
pub(crate) struct Behaviour {
    direct: libp2p_stream::Behaviour,
    relayed: libp2p_stream::Behaviour,
}

impl Behaviour {
    pub(crate) fn direct_control(&self) -> Control {
        self.direct.new_control()
    }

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
    pub(crate) bulk: Arc<Bulk>,
    /// The peers that are connected only through a relay.
    relayed_peers: watch::Sender<BTreeSet<PeerId>>,
    /// The streams on relayed connections.
    on_circuits: Activity,
}

impl Streams {
    pub(crate) fn new(behaviour: &Behaviour, bulk: Arc<Bulk>) -> Self {
        Self {
            direct: behaviour.direct_control(),
            relayed: behaviour.relayed.new_control(),
            relayed_peers: watch::Sender::default(),
            on_circuits: bulk.on_circuits.clone(),
            bulk,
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
    async fn path_changed(&self, peer: PeerId, was_relayed: bool) {
        // This cannot fail, because `self` holds the sender.
        let _ = self
            .relayed_peers
            .subscribe()
            .wait_for(|peers| peers.contains(&peer) != was_relayed)
            .await;
    }

    /// Waits until a lane whose stream took `route` should move to a new stream.
    pub(crate) async fn route_outdated(&self, peer: PeerId, lane: Lane, route: Route) {
        tokio::select! {
            () = self.path_changed(peer, true), if route.is_relayed => {}
            () = self.bulk.connected(peer, route.is_relayed), if lane.is_bulk() && !route.is_bulk => {}
            else => std::future::pending().await,
        }
    }

    /// Returns whether a peer has a stream on a relayed connection.
    pub(crate) fn uses_circuit(&self, peer: &PeerId) -> bool {
        self.on_circuits.is_busy(peer)
    }

    /// Returns the peers that have had a stream on a relayed connection since the previous call.
    pub(crate) fn take_circuit_users(&self) -> HashSet<PeerId> {
        self.on_circuits.take()
    }

    /// Returns the longest time for which [`Self::open_lane`] waits for a bulk connection.
    pub(crate) fn bulk_wait(&self, lane: Lane) -> Duration {
        if lane.is_bulk() {
            self.bulk.timing.handshake
        } else {
            Duration::ZERO
        }
    }

    /// Like [`Self::open`], but a bulk lane gets a bulk connection if possible.
    pub(crate) async fn open_lane(
        &self,
        peer: PeerId,
        lane: Lane,
    ) -> Result<PeerStream, OpenStreamError> {
        if lane.is_bulk() {
            let is_relayed = self.relayed_peers.borrow().contains(&peer);
            match self.bulk.connection(peer, is_relayed).await {
                Ok(connection) => return Ok(connection.open(lane.protocol()).await?.into()),
                Err(error) => {
                    tracing::debug!(%peer, %lane, %error, "no bulk connection; using the main connection");
                    self.bulk.sockets.counters.node.bulk_fallbacks.one();
                }
            }
        }
        self.open(peer, lane.protocol()).await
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
            opened = control.open_stream(peer, protocol) => Ok(PeerStream::on_main(opened?, circuit_use)),
            () = self.path_changed(peer, is_relayed) => Err(io::Error::from(io::ErrorKind::Interrupted).into()),
        }
    }

    /// Starts accepting a protocol on all connections.
    pub(crate) fn accept(&self, protocol: StreamProtocol) -> Result<Incoming, AlreadyRegistered> {
        Ok(Incoming {
            direct: self.direct.clone().accept(protocol.clone())?,
            relayed: self.relayed.clone().accept(protocol.clone())?,
            bulk: self.bulk.accept(&protocol),
            on_circuits: self.on_circuits.clone(),
        })
    }
}

/// The streams that peers open for one protocol.
pub(crate) struct Incoming {
    direct: IncomingStreams,
    relayed: IncomingStreams,
    bulk: mpsc::Receiver<(PeerId, BulkStream)>,
    on_circuits: Activity,
}

impl Incoming {
    /// Waits for a stream. This is cancel-safe.
    pub(crate) async fn next(&mut self) -> Option<(PeerId, PeerStream)> {
        let (next, is_relayed) = tokio::select! {
            next = self.direct.next() => (next, false),
            next = self.relayed.next() => (next, true),
            Some((peer, stream)) = self.bulk.recv() => return Some((peer, stream.into())),
        };
        let (peer, stream) = next?;
        let circuit_use = if is_relayed {
            Some(self.on_circuits.begin(peer))
        } else {
            None
        };
        Some((peer, PeerStream::on_main(stream, circuit_use)))
    }
}

/// The kind of connection that carries a stream.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Route {
    is_relayed: bool,
    pub(crate) is_bulk: bool,
}

/// A stream to a peer. It keeps its circuit or its bulk connection open.
#[derive(Debug)]
pub struct PeerStream {
    stream: SubstreamBox,
    pub(crate) route: Route,
    _in_use: Option<InFlight>,
}

impl PeerStream {
    fn on_main(stream: Stream, circuit_use: Option<InFlight>) -> Self {
        Self {
            stream: SubstreamBox::new(stream),
            route: Route {
                is_relayed: circuit_use.is_some(),
                is_bulk: false,
            },
            _in_use: circuit_use,
        }
    }
}

impl From<BulkStream> for PeerStream {
    fn from(stream: BulkStream) -> Self {
        Self {
            stream: stream.io,
            route: Route {
                is_relayed: stream.is_relayed,
                is_bulk: true,
            },
            _in_use: Some(stream.in_use),
        }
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
