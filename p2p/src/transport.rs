//! The transport stack of main connections: TCP or in-memory sockets, always with Noise encryption
//! and Yamux multiplexing.
//!
//! The submodules are the layers of this stack, the [`bulk`] connections beside it, and the check
//! of reachability.

pub(crate) mod bulk;
mod counted_socket;
pub(crate) mod dial_back;
pub(crate) mod keepalive;
pub(crate) mod link_delay;
mod muxer;
mod resolver;
pub(crate) mod sockets;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use libp2p::core::ConnectedPoint;
use libp2p::core::muxing::StreamMuxerBox;
use libp2p::core::transport::{Boxed, MemoryTransport, TransportError};
use libp2p::core::upgrade::Version;
use libp2p::identity::Keypair;
use libp2p::swarm::NetworkBehaviour;
use libp2p::{Multiaddr, PeerId, Swarm, Transport, noise, relay, tcp, yamux};
use socket2::{Domain, Socket, Type};

use self::bulk::{Bulk, NotMain};
use self::counted_socket::CountedSocket;
use self::keepalive::Keepalives;
use self::muxer::Muxer;
use self::resolver::Resolver;
use crate::config::{Config, TransportKind};
use crate::error::SpawnError;
use crate::peers::address::{ip_of, port_of};
use crate::peers::directory::Directory;

pub(crate) type Carrier = Boxed<(PeerId, StreamMuxerBox)>;

/// Builds the transport. Relay circuits are not counted, because the connection to the relay
/// already is.
pub(crate) fn build(
    config: &Config,
    circuits: relay::client::Transport,
    bulk: Arc<Bulk>,
    directory: &Arc<Directory>,
) -> Result<Carrier, SpawnError> {
    let keypair = &config.keypair;
    let timeout = config.timing.handshake;
    let streams_max = config.streams_max();
    let keepalives = config.is_membership_closed.then(|| {
        Arc::new(Keepalives {
            timing: config.timing,
            classifier: config.classifier.clone(),
            directory: Arc::clone(directory),
            counters: Arc::clone(&bulk.sockets.counters),
        })
    });

    let direct = match config.transport {
        TransportKind::Memory => {
            let counters = Arc::clone(&bulk.sockets.counters);
            let sockets =
                MemoryTransport::default().map(move |socket, _| CountedSocket { socket, counters });
            secured(keypair, timeout, streams_max, keepalives, sockets)?
        }
        TransportKind::Net => net(config, bulk, keepalives)?,
    };
    Ok(secured(keypair, timeout, streams_max, None, circuits)?
        .or_transport(direct)
        .map(|either, _| either.into_inner())
        .boxed())
}

fn net(
    config: &Config,
    bulk: Arc<Bulk>,
    keepalives: Option<Arc<Keepalives>>,
) -> Result<Carrier, SpawnError> {
    let sockets = tcp::tokio::Transport::default().and_then(move |socket, endpoint| async move {
        Ok::<_, NotMain>(match endpoint {
            ConnectedPoint::Dialer { address, .. } => bulk.sockets.main(socket.0, Some(&address)),
            ConnectedPoint::Listener { .. } => {
                let socket = bulk.divert(socket.0).await?;
                bulk.sockets.main(socket, None)
            }
        })
    });

    let carrier = secured(
        &config.keypair,
        config.timing.handshake,
        config.streams_max(),
        keepalives,
        sockets,
    )?;
    Ok(Resolver::new(carrier).boxed())
}

pub(crate) fn secured<T>(
    keypair: &Keypair,
    timeout: Duration,
    streams_max: usize,
    keepalives: Option<Arc<Keepalives>>,
    sockets: T,
) -> Result<Carrier, SpawnError>
where
    T: Transport + Send + Unpin + 'static,
    T::Output: futures::AsyncRead + futures::AsyncWrite + Unpin + Send + 'static,
    T::Error: Send + Sync + 'static,
    T::Dial: Send,
    T::ListenerUpgrade: Send,
{
    let noise = noise::Config::new(keypair).map_err(|e| SpawnError::Transport(e.into()))?;
    let mut yamux = yamux::Config::default();
    yamux.set_max_num_streams(streams_max);
    let upgraded = sockets
        .upgrade(Version::V1Lazy)
        .authenticate(noise)
        .multiplex_ext(move |peer, _| keepalive::Upgrade {
            yamux,
            peer: *peer,
            keepalives,
        })
        .timeout(timeout)
        .boxed();
    Ok(upgraded
        .map(|(peer, muxer), _| (peer, Muxer::wrap(muxer)))
        .boxed())
}

/// Checks that the port is free, then starts listening.
///
/// The check is needed because libp2p binds with `SO_REUSEPORT`. Two processes of one user could
/// otherwise share a port, and each would receive half of the connections.
pub(crate) fn listen<B: NetworkBehaviour>(
    swarm: &mut Swarm<B>,
    address: Multiaddr,
) -> Result<(), TransportError<io::Error>> {
    if let Some(socket) = ip_of(&address).zip(port_of(&address).filter(|port| *port != 0)) {
        check_free(socket.into()).map_err(TransportError::Other)?;
    }
    swarm.listen_on(address).map(|_| ())
}

fn check_free(address: SocketAddr) -> io::Result<()> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    // Like libp2p's listener, this must not conflict with the IPv4 listener on the same port.
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(1)
}

/// Removes `[::]` from several listen addresses if the kernel has no IPv6, so that one default
/// suits all machines.
pub(crate) fn drop_unsupported(listen: &mut Vec<Multiaddr>) {
    let is_ipv6_wildcard =
        |address: &Multiaddr| ip_of(address).is_some_and(|ip| ip.is_ipv6() && ip.is_unspecified());
    if !listen.iter().all(is_ipv6_wildcard)
        && listen.iter().any(is_ipv6_wildcard)
        && let Err(error) = Socket::new(Domain::IPV6, Type::STREAM, None)
    {
        tracing::info!(%error, "IPv6 is unavailable");
        listen.retain(|address| !is_ipv6_wildcard(address));
    }
}
