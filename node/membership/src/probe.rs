//! Connectivity diagnostics for bootstrap nodes.
//!
//! Connects as an unregistered peer, one protocol layer at a time, to find the layer that fails. No
//! running node is needed.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::{join_all, select_ok};
use libp2p::multiaddr::Protocol;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::NodeId;
use mesh30k_p2p::{
    Control, Event, Events, Incompatible, Keypair, Multiaddr, PeerId, Refusal, tcp_address,
};
use mesh30k_runtime::clock::wall_us;
use mesh30k_runtime::lanes;
use mesh30k_types::time::TimeUs;
use mesh30k_types::wire::EnvelopeCodec;
use rustix::io::Errno;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, timeout};

use crate::control::ControlMessage;

/// Timeout for each protocol layer: DNS, TCP connection, libp2p handshake, chain identification
/// (the greeting) and clock request.
const LAYER_TIMEOUT: Duration = Duration::from_secs(4);
/// The libp2p handshake also gets this many round trips, as measured by the TCP connection.
const HANDSHAKE_ROUND_TRIPS: u32 = 5;
/// Maximum number of resolved addresses tried per host name.
const SOCKETS_MAX: usize = 8;

/// The result of probing one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    /// `host:port`, or the whole address if it has no host and port.
    pub place: String,
    /// On success, the local clock's offset from the node's mesh time, in milliseconds (positive
    /// means ahead). It is `None` if the node did not report its time. On failure, the reason.
    pub clock_ahead_ms: Result<Option<i64>, ProbeFailure>,
}

/// The reason why a probe did not reach the intended node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeFailure {
    /// The address has no host and TCP port.
    Malformed,
    /// The host name does not resolve.
    Unresolved,
    /// This machine has no route for the address family.
    NoRoute { is_ipv6: bool },
    /// The connection was refused.
    Refused,
    /// The connection attempt timed out.
    Silent,
    /// The TCP port is open, but the listener did not complete a libp2p handshake.
    NoNode,
    /// The node completed the handshake but did not identify its chain. It may be on another chain
    /// and have disconnected for that reason.
    HungUp,
    /// The node is on a different chain.
    Foreign,
    /// The node's key differs from the one in the address.
    OtherKey,
    /// The node's version is too far from this program's.
    Version(Incompatible),
}

/// Returns the network name, which nodes exchange when they connect.
///
/// The name includes a prefix of the genesis hash. This keeps nodes of different chains apart even
/// if the chain names match.
pub fn network_name(context: &ChainContext) -> String {
    format!("{}-{}", context.chain, context.genesis.short())
}

/// Probes all addresses concurrently, and blocks until each has responded or timed out.
///
/// # Errors
/// Fails if a local resource, such as a file descriptor, is unavailable.
pub fn probe_all(context: &ChainContext, addresses: &[String]) -> io::Result<Vec<Probe>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let probes = runtime.block_on(join_all(
        addresses.iter().map(|address| probe(context, address)),
    ));
    // Do not wait for a hung DNS resolver.
    runtime.shutdown_background();
    probes.into_iter().collect()
}

async fn probe(context: &ChainContext, address: &str) -> io::Result<Probe> {
    let Some(target) = Target::of(address) else {
        return Ok(Probe {
            place: address.to_owned(),
            clock_ahead_ms: Err(ProbeFailure::Malformed),
        });
    };

    // Use a fresh key. With this node's key, the peer would treat the probe as a duplicate
    // connection.
    let mut config =
        mesh30k_p2p::Config::new(network_name(context), Keypair::generate_ed25519(), 0);
    config.wanted_peers = 0;
    let (control, mut events) = mesh30k_p2p::spawn(config).map_err(io::Error::other)?;

    let call = async {
        let started = Instant::now();
        let socket = target.connect().await?;
        let peer = greet(&control, &mut events, socket, started.elapsed()).await?;

        if target.peer.is_some_and(|expected| expected != peer) {
            return Err(ProbeFailure::OtherKey);
        }
        if let Some((_, incompatible)) = control.incompatible().pop() {
            return Err(ProbeFailure::Version(incompatible));
        }
        Ok(clock_ahead_ms(&control, context, peer).await)
    };

    let clock_ahead_ms = call.await;
    Ok(Probe {
        place: target.place,
        clock_ahead_ms,
    })
}

/// Returns the `host:port` of a multiaddress, for display.
pub fn place_of(address: &str) -> Option<String> {
    Some(Target::of(address)?.place)
}

/// Parses the socket address from a multiaddress such as `/ip4/0.0.0.0/tcp/7430`.
pub fn socket_of(address: &str) -> Option<SocketAddr> {
    place_of(address)?.parse().ok()
}

/// A parsed multiaddress.
struct Target {
    /// `host:port`.
    place: String,
    /// The required address family, if the multiaddress specifies one.
    is_ipv6: Option<bool>,
    peer: Option<PeerId>,
}

impl Target {
    fn of(address: &str) -> Option<Self> {
        let address: Multiaddr = address.parse().ok()?;
        let mut parts = address.iter();
        let (host, is_ipv6) = match parts.next()? {
            Protocol::Ip4(ip) => (ip.to_string(), None),
            Protocol::Ip6(ip) => (format!("[{ip}]"), None),
            Protocol::Dns(name) => (name.into_owned(), None),
            Protocol::Dns4(name) => (name.into_owned(), Some(false)),
            Protocol::Dns6(name) => (name.into_owned(), Some(true)),
            _ => return None,
        };

        let Protocol::Tcp(port) = parts.next()? else {
            return None;
        };
        let peer = parts.find_map(|part| {
            if let Protocol::P2p(peer) = part {
                Some(peer)
            } else {
                None
            }
        });

        Some(Self {
            place: format!("{host}:{port}"),
            is_ipv6,
            peer,
        })
    }

    /// Returns the first of the host's addresses that accepts a TCP connection.
    async fn connect(&self) -> Result<SocketAddr, ProbeFailure> {
        let resolved = timeout(LAYER_TIMEOUT, lookup_host(&self.place))
            .await
            .ok()
            .and_then(Result::ok);

        let has_wanted_family = |socket: &SocketAddr| {
            self.is_ipv6
                .is_none_or(|is_ipv6| is_ipv6 == socket.is_ipv6())
        };
        let sockets = resolved
            .into_iter()
            .flatten()
            .filter(has_wanted_family)
            .take(SOCKETS_MAX);
        let attempts: Vec<_> = sockets
            .map(|socket| Box::pin(connect_tcp(socket)))
            .collect();

        if attempts.is_empty() {
            return Err(ProbeFailure::Unresolved);
        }
        // If all attempts fail, report the last one to fail, because it got furthest.
        select_ok(attempts).await.map(|(socket, _)| socket)
    }
}

async fn connect_tcp(socket: SocketAddr) -> Result<SocketAddr, ProbeFailure> {
    let connected = timeout(LAYER_TIMEOUT, TcpStream::connect(socket))
        .await
        .map_err(|_| ProbeFailure::Silent)?;
    connected
        .map(|_| socket)
        .map_err(|error| match Errno::from_io_error(&error) {
            Some(Errno::CONNREFUSED) => ProbeFailure::Refused,
            Some(Errno::NETUNREACH | Errno::ADDRNOTAVAIL | Errno::AFNOSUPPORT) => {
                ProbeFailure::NoRoute {
                    is_ipv6: socket.is_ipv6(),
                }
            }
            _ => ProbeFailure::Silent,
        })
}

/// Performs the libp2p handshake and checks the peer's network name. Returns the peer id if the
/// node is on this chain.
async fn greet(
    control: &Control,
    events: &mut Events,
    socket: SocketAddr,
    round_trip: Duration,
) -> Result<PeerId, ProbeFailure> {
    let limit = LAYER_TIMEOUT + round_trip * HANDSHAKE_ROUND_TRIPS;
    let address = tcp_address(socket.ip(), socket.port());
    let Ok(Ok(())) = timeout(limit, control.dial(address)).await else {
        return Err(ProbeFailure::NoNode);
    };

    let greeting = async {
        loop {
            match events.recv().await.ok_or(ProbeFailure::HungUp)? {
                Event::PeerUp { peer } => return Ok(peer),
                Event::PeerRefused {
                    reason: Refusal::ForeignChain { .. },
                    ..
                } => return Err(ProbeFailure::Foreign),
                _ => {}
            }
        }
    };
    timeout(LAYER_TIMEOUT, greeting)
        .await
        .unwrap_or(Err(ProbeFailure::HungUp))
}

/// Estimates the local clock's offset from the peer's mesh time, in milliseconds (positive means
/// ahead).
///
/// Only validators answer clock requests. A refusal is still useful, because its envelope id
/// contains the sender's mesh time.
async fn clock_ahead_ms(control: &Control, context: &ChainContext, peer: PeerId) -> Option<i64> {
    let mut sealer = EnvelopeCodec::new(context, NodeId(0), 0);
    let sent = TimeUs(wall_us());
    let request = encode(&ControlMessage::GetClock);
    let request = sealer.seal(sent, TimeUs(i64::MAX), request).encode().ok()?;
    let answer = control
        .request(peer, lanes::CONTROL, request.into(), LAYER_TIMEOUT)
        .await
        .ok()?;
    let halfway_ms = sent.0.midpoint(wall_us()) / 1_000;
    halfway_ms.checked_sub_unsigned(sealer.open(sent, &answer).ok()?.id.unix_ms())
}
