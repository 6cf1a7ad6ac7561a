//! Tunnels: byte streams on a lane, for a foreign protocol. They have no frames and no queues.
//!
//! The accepting side first writes its version announcement, after one byte with its length. As on
//! other lanes, that confirms the stream, and the opener checks the version.
//!
//! The application must check each sender with [`Control::admit`]. A healthy peer may lose a new
//! stream, so the opener should try again after [`RequestError::Lost`].

use std::io;

use futures::{AsyncReadExt as _, AsyncWriteExt as _};
use libp2p::PeerId;
use libp2p_stream::{AlreadyRegistered, OpenStreamError};
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt as _};

use crate::control::Control;
use crate::error::{AcceptError, RequestError};
use crate::lane::Lane;
use crate::streams::{Incoming, PeerStream};
use crate::version::Version;

/// An encrypted stream to an authenticated peer. It stays on the connection that it was opened on,
/// and fails when that closes.
pub type Tunnel = Compat<PeerStream>;

/// The tunnels that peers open on one lane.
pub struct TunnelListener {
    incoming: Incoming,
    version: Version,
}

/// A tunnel whose opener waits for a confirmation. Dropping it refuses the tunnel.
pub struct PendingTunnel {
    stream: PeerStream,
    version: Version,
}

impl TunnelListener {
    /// Waits for a tunnel. Call it again at once, because streams that arrive in between may be
    /// dropped.
    pub async fn accept(&mut self) -> Option<(PeerId, PendingTunnel)> {
        let (peer, stream) = self.incoming.next().await?;
        Some((
            peer,
            PendingTunnel {
                stream,
                version: self.version,
            },
        ))
    }
}

impl PendingTunnel {
    /// Announces this node's version, and returns the tunnel. The caller must limit the wait.
    pub async fn confirm(mut self) -> io::Result<Tunnel> {
        let announcement = self.version.announcement();
        let length_bytes = u8::try_from(announcement.len()).map_err(io::Error::other)?;
        self.stream.write_all(&[length_bytes]).await?;
        self.stream.write_all(announcement.as_bytes()).await?;
        self.stream.flush().await?;
        Ok(self.stream.compat())
    }
}

impl Control {
    /// Serves a lane with tunnels instead of messages.
    ///
    /// # Errors
    /// Returns [`AcceptError::Taken`] if the lane is already being served.
    pub fn accept_tunnels(&self, lane: Lane) -> Result<TunnelListener, AcceptError> {
        let incoming = self.0.hub.streams.accept(lane.protocol());
        let incoming =
            incoming.map_err(|_: AlreadyRegistered| AcceptError::Taken { lane: lane.name() })?;
        Ok(TunnelListener {
            incoming,
            version: self.version().on(lane),
        })
    }

    /// Opens a tunnel to a connected peer, and waits for its confirmation. The caller must limit
    /// the wait.
    ///
    /// # Errors
    /// Fails if the peer is not connected, is incompatible or does not serve the lane, and with
    /// [`RequestError::Lost`] if the stream was lost or refused.
    pub async fn open_tunnel(&self, peer: PeerId, lane: Lane) -> Result<Tunnel, RequestError> {
        if !self.0.hub.directory.is_up(&peer) {
            return Err(RequestError::Unreachable { peer });
        }

        let streams = &self.0.hub.streams;
        let mut stream = streams
            .open_lane(peer, lane)
            .await
            .map_err(|error| match error {
                OpenStreamError::UnsupportedProtocol(_) => RequestError::NotServed {
                    peer,
                    lane: lane.name(),
                },
                _ => RequestError::Lost,
            })?;

        let version = read_announcement(&mut stream)
            .await
            .ok_or(RequestError::Lost)?;
        self.version()
            .on(lane)
            .check(version)
            .map_err(RequestError::Incompatible)?;
        Ok(stream.compat())
    }
}

/// Returns `None` if the stream ends, or starts with something else.
async fn read_announcement(stream: &mut PeerStream) -> Option<Version> {
    let mut length_bytes = [0_u8];
    stream.read_exact(&mut length_bytes).await.ok()?;
    let mut announcement = vec![0_u8; usize::from(u8::from_be_bytes(length_bytes))];
    stream.read_exact(&mut announcement).await.ok()?;
    Version::parse(std::str::from_utf8(&announcement).ok()?)
}
