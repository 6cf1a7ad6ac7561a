//! The transport stack: TCP or in-memory sockets, always with Noise encryption and Yamux
//! multiplexing.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::Either;
use libp2p::core::muxing::StreamMuxerBox;
use libp2p::core::transport::{Boxed, MemoryTransport, TransportError};
use libp2p::core::upgrade::Version;
use libp2p::identity::Keypair;
use libp2p::swarm::NetworkBehaviour;
use libp2p::{Multiaddr, PeerId, Swarm, Transport, noise, relay, tcp, yamux};
use socket2::{Domain, SockRef, Socket, TcpKeepalive, Type};
use tokio_util::compat::TokioAsyncReadCompatExt as _;

use crate::address::{ip_of, port_of};
use crate::config::{Config, TransportKind};
use crate::counted_socket::CountedSocket;
use crate::counters::Live;
use crate::error::SpawnError;
use crate::muxer::Muxer;
use crate::resolver::Resolver;
use crate::spawner::Spawner;

/// Maximum streams per connection, in both directions, including those of libp2p's own protocols.
pub(crate) const STREAMS_MAX: usize = 256;
/// The same where membership is closed. Only there do connections carry tunnels.
const STREAMS_WITH_TUNNELS_MAX: usize = 1_024;
/// Idle time before the first TCP keepalive probe. With the probe settings below, a dead connection
/// is detected after seven seconds.
const PROBE_AFTER: Duration = Duration::from_secs(4);
const PROBE_EVERY: Duration = Duration::from_secs(1);
const PROBES: u32 = 3;

pub(crate) type Carrier = Boxed<(PeerId, StreamMuxerBox)>;

/// Builds the transport. Relay circuits are not counted, because the connection to the relay
/// already is.
pub(crate) fn build(
    config: &Config,
    circuits: relay::client::Transport,
    spawner: &Spawner,
    counters: Arc<Live>,
) -> Result<Carrier, SpawnError> {
    let keypair = &config.keypair;
    let timeout = config.timing.handshake;
    let streams_max = if config.is_membership_closed {
        STREAMS_WITH_TUNNELS_MAX
    } else {
        STREAMS_MAX
    };
    let direct = match config.transport {
        TransportKind::Memory => {
            let sockets =
                MemoryTransport::default().map(move |socket, _| CountedSocket { socket, counters });
            secured(keypair, timeout, streams_max, sockets)?
        }
        TransportKind::Net => net(config, streams_max, spawner.clone(), counters)?,
    };
    Ok(secured(keypair, timeout, streams_max, circuits)?
        .or_transport(direct)
        .map(|either, _| either.into_inner())
        .boxed())
}

fn net(
    config: &Config,
    streams_max: usize,
    spawner: Spawner,
    counters: Arc<Live>,
) -> Result<Carrier, SpawnError> {
    let delays = config.link_delays.clone();
    let seed = config.seed;
    let sockets = tcp::tokio::Transport::new(tcp::Config::default().nodelay(true));
    let sockets = sockets.map(move |socket, endpoint| {
        if let Err(error) = enable_keepalive(&socket.0) {
            tracing::debug!(%error, "failed to enable TCP keepalive; relying on pings to detect a \
                dead connection");
        }
        let socket = match delays.of(&endpoint) {
            Some(delay) => Either::Left(delay.apply(socket.0, &spawner, seed).compat()),
            None => Either::Right(socket),
        };
        CountedSocket { socket, counters }
    });

    let carrier = secured(
        &config.keypair,
        config.timing.handshake,
        streams_max,
        sockets,
    )?;
    Ok(Resolver::new(carrier).boxed())
}

/// Enables TCP keepalive, which detects a dead network path (after a suspend or an address change)
/// and keeps NAT mappings alive.
///
/// Keepalive is used instead of frequent libp2p pings, which would time out when the peer's process
/// is busy. Keepalive probes are answered by the peer's kernel as long as its buffers have space.
fn enable_keepalive(socket: &tokio::net::TcpStream) -> io::Result<()> {
    if socket.peer_addr()?.ip().is_loopback() {
        return Ok(());
    }
    let socket = SockRef::from(socket);
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(PROBE_AFTER + PROBE_EVERY * PROBES))?;
    socket.set_tcp_keepalive(
        &TcpKeepalive::new()
            .with_time(PROBE_AFTER)
            .with_interval(PROBE_EVERY)
            .with_retries(PROBES),
    )
}

pub(crate) fn secured<T>(
    keypair: &Keypair,
    timeout: Duration,
    streams_max: usize,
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
        .multiplex(yamux)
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
