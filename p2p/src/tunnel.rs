//! Tunnels: byte streams on a lane, for a foreign protocol. They have no frames and no queues.
//!
//! The application must check each sender with [`Control::admit`]. A healthy peer may lose a new stream, so the opener
//! should wait for a first byte and otherwise try again.

use libp2p::PeerId;
use libp2p_stream::{AlreadyRegistered, OpenStreamError};
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt as _};

use crate::control::Control;
use crate::error::{AcceptError, RequestError};
use crate::lane::Lane;
use crate::streams::{Incoming, PeerStream};

/// An encrypted stream to an authenticated peer. It stays on the connection that it was opened on, and fails when that
/// closes.
pub type Tunnel = Compat<PeerStream>;

/// The tunnels that peers open on one lane.
pub struct TunnelListener(Incoming);

impl TunnelListener {
    /// Waits for a tunnel. Call it again at once, because streams that arrive in between may be dropped.
    pub async fn accept(&mut self) -> Option<(PeerId, Tunnel)> {
        self.0.next().await.map(|(peer, stream)| (peer, stream.compat()))
    }
}

impl Control {
    /// Serves a lane with tunnels instead of messages.
    ///
    /// # Errors
    /// Returns [`AcceptError::Taken`] if the lane is already being served.
    pub fn accept_tunnels(&self, lane: Lane) -> Result<TunnelListener, AcceptError> {
        let incoming = self.0.hub.streams.accept(lane.protocol());
        incoming.map(TunnelListener).map_err(|_: AlreadyRegistered| AcceptError::Taken { lane: lane.name() })
    }

    /// Opens a tunnel to a connected peer. The caller must limit the wait.
    ///
    /// # Errors
    /// Fails if the peer is not connected or does not serve the lane, and with [`RequestError::Lost`] if the stream
    /// was lost.
    pub async fn open_tunnel(&self, peer: PeerId, lane: Lane) -> Result<Tunnel, RequestError> {
        if !self.is_connected(&peer) {
            return Err(RequestError::Unreachable { peer });
        }
        match self.0.hub.streams.open(peer, lane.protocol()).await {
            Ok(stream) => Ok(stream.compat()),
            Err(OpenStreamError::UnsupportedProtocol(_)) => Err(RequestError::NotServed { peer, lane: lane.name() }),
            Err(_) => Err(RequestError::Lost),
        }
    }
}
