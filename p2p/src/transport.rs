//! What carries the bytes: sockets or memory, always encrypted by Noise and multiplexed by Yamux.

use std::io;
use std::net::TcpListener;
use std::time::Duration;

use libp2p::core::muxing::StreamMuxerBox;
use libp2p::core::transport::{Boxed, MemoryTransport, TransportError};
use libp2p::core::upgrade::Version;
use libp2p::identity::Keypair;
use libp2p::swarm::NetworkBehaviour;
use libp2p::{Multiaddr, PeerId, Swarm, Transport, dns, noise, relay, tcp, yamux};
use socket2::{SockRef, TcpKeepalive};

use crate::address::{ip_of, port_of};
use crate::config::{Config, TransportKind};
use crate::error::SpawnError;

/// Streams of one connection, both directions: the lanes' and the protocols'.
const MAX_STREAMS_PER_CONNECTION: usize = 256;
/// A silent connection is probed after so long, so often, so many times: seven seconds until it is given up.
const PROBE_AFTER: Duration = Duration::from_secs(4);
const PROBE_EVERY: Duration = Duration::from_secs(1);
const PROBES: u32 = 3;

type Carrier = Boxed<(PeerId, StreamMuxerBox)>;

pub(crate) fn build(config: &Config, circuits: relay::client::Transport) -> Result<Carrier, SpawnError> {
    let (keypair, timeout) = (&config.keypair, config.timing.handshake);
    let direct = match config.transport {
        TransportKind::Memory => secured(keypair, timeout, MemoryTransport::default())?,
        TransportKind::Net => with_quic(config, net(keypair, timeout)?),
    };
    Ok(secured(keypair, timeout, circuits)?.or_transport(direct).map(|either, _| either.into_inner()).boxed())
}

fn net(keypair: &Keypair, timeout: Duration) -> Result<Carrier, SpawnError> {
    let sockets = || {
        tcp::tokio::Transport::new(tcp::Config::default().nodelay(true)).map(|socket, _| {
            if let Err(error) = watch_path(&socket.0) {
                tracing::debug!(%error, "only pings will tell when this connection is dead");
            }
            socket
        })
    };
    match dns::tokio::Transport::system(sockets()) {
        Ok(named) => secured(keypair, timeout, named),
        Err(error) => {
            // A machine without a resolver configuration can still speak to addresses.
            tracing::warn!(%error, "no DNS: addresses by name cannot be dialled");
            secured(keypair, timeout, sockets())
        }
    }
}

/// Has the kernel end a connection whose path is gone, as after sleep or a change of address, and keep a router's mapping of an idle one.
/// Pings this frequent would give up on a busy process; its kernel answers for it as long as its buffers have room.
fn watch_path(socket: &tokio::net::TcpStream) -> io::Result<()> {
    if socket.peer_addr()?.ip().is_loopback() {
        return Ok(());
    }
    let socket = SockRef::from(socket);
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(PROBE_AFTER + PROBE_EVERY * PROBES))?;
    socket
        .set_tcp_keepalive(&TcpKeepalive::new().with_time(PROBE_AFTER).with_interval(PROBE_EVERY).with_retries(PROBES))
}

#[cfg(not(feature = "quic"))]
fn with_quic(_config: &Config, carrier: Carrier) -> Carrier {
    carrier
}

#[cfg(feature = "quic")]
fn with_quic(config: &Config, carrier: Carrier) -> Carrier {
    use libp2p::quic;
    let mut quic_config = quic::Config::new(&config.keypair);
    quic_config.handshake_timeout = config.timing.handshake;
    quic::tokio::Transport::new(quic_config)
        .map(|(peer, connection), _| (peer, StreamMuxerBox::new(connection)))
        .or_transport(carrier)
        .map(|either, _| either.into_inner())
        .boxed()
}

pub(crate) fn secured<T>(keypair: &Keypair, timeout: Duration, sockets: T) -> Result<Carrier, SpawnError>
where
    T: Transport + Send + Unpin + 'static,
    T::Output: futures::AsyncRead + futures::AsyncWrite + Unpin + Send + 'static,
    T::Error: Send + Sync + 'static,
    T::Dial: Send,
    T::ListenerUpgrade: Send,
{
    let noise = noise::Config::new(keypair).map_err(|e| SpawnError::Transport(e.into()))?;
    let mut yamux = yamux::Config::default();
    yamux.set_max_num_streams(MAX_STREAMS_PER_CONNECTION);
    Ok(sockets.upgrade(Version::V1Lazy).authenticate(noise).multiplex(yamux).timeout(timeout).boxed())
}

/// Starts to listen. libp2p binds with SO_REUSEPORT, by which two processes of one user would share a port and each
/// get half of its connections; so an ordinary socket has to find the port free first.
pub(crate) fn listen<B: NetworkBehaviour>(
    swarm: &mut Swarm<B>,
    address: Multiaddr,
) -> Result<(), TransportError<io::Error>> {
    if let Some(socket) = ip_of(&address).zip(port_of(&address).filter(|port| *port != 0)) {
        TcpListener::bind(socket).map_err(TransportError::Other)?;
    }
    swarm.listen_on(address).map(|_| ())
}
