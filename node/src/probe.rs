//! Calls on bootstrap nodes as a stranger would, one layer after the other, to tell at which of them a call fails. Needs no running node.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::{join_all, select_ok};
use libp2p::multiaddr::Protocol;
use mesh30k_core::time::TimeUs;
use mesh30k_core::wire::Sealer;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::NodeId;
use mesh30k_p2p::{Control, Event, Events, Keypair, Multiaddr, PeerId, Refusal, tcp_address};
use mesh30k_runtime::clock::wall_us;
use mesh30k_runtime::lanes;
use rustix::io::Errno;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use crate::sectors::{ControlMessage, ControlRequest};

/// How long each layer may take: name, connection, handshake, greeting, clock.
const LAYER_TIMEOUT: Duration = Duration::from_secs(4);
/// Addresses of one name that are tried.
const SOCKETS_MAX: usize = 8;

/// What came of calling on one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    /// `host:port`, or the whole address where it has none.
    pub place: String,
    /// By how much this machine's clock is ahead of that node's mesh time, ms, if it told the time.
    pub clock_ahead_ms: Result<Option<i64>, Miss>,
}

/// Why a call did not reach the node that was meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Miss {
    /// The address names no host with a TCP port.
    Malformed,
    /// The name has no address.
    Unresolved,
    /// This machine has no route to addresses of that family.
    NoRoute { is_ipv6: bool },
    /// Nobody listens at the port.
    Refused,
    /// Nothing came back in time.
    Silent,
    /// What listens does not shake hands as a node does.
    NoNode,
    /// A node shook hands and did not say which chain it is on. One of another chain may hang up that early.
    HungUp,
    /// A node of another chain.
    Foreign,
    /// A node with another key than the address names.
    OtherKey,
}

/// What nodes of a chain greet each other with. Two chains of one name must not meet: some digits of the genesis tell them apart.
pub(crate) fn network_name(context: &ChainContext) -> String {
    format!("{}-{}", context.chain, context.genesis.short())
}

/// Calls on all addresses at once, and blocks until each has answered or had its time.
///
/// # Errors
/// When this machine gives no means to call, such as file descriptors.
pub fn probe_all(context: &ChainContext, addresses: &[String]) -> io::Result<Vec<Probe>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let probes = runtime.block_on(join_all(addresses.iter().map(|address| probe(context, address))));
    // A resolver that hangs is not waited for.
    runtime.shutdown_background();
    probes.into_iter().collect()
}

async fn probe(context: &ChainContext, address: &str) -> io::Result<Probe> {
    let Some(target) = Target::of(address) else {
        return Ok(Probe { place: address.to_owned(), clock_ahead_ms: Err(Miss::Malformed) });
    };
    // A key of its own: with the node's it would be taken for a duplicate of the node's connection.
    let mut config = mesh30k_p2p::Config::new(network_name(context), Keypair::generate_ed25519(), 0);
    config.wanted_peers = 0;
    let (control, mut events) = mesh30k_p2p::spawn(config).map_err(io::Error::other)?;
    let call = async {
        let peer = greet(&control, &mut events, target.connect().await?).await?;
        if target.peer.is_some_and(|meant| meant != peer) {
            return Err(Miss::OtherKey);
        }
        Ok(clock_ahead_ms(&control, context, peer).await)
    };
    let clock_ahead_ms = call.await;
    Ok(Probe { place: target.place, clock_ahead_ms })
}

/// The socket of an address such as `/ip4/0.0.0.0/tcp/7430`.
#[must_use]
pub fn socket_of(address: &str) -> Option<SocketAddr> {
    Target::of(address)?.place.parse().ok()
}

/// What a multiaddress says.
struct Target {
    /// `host:port`.
    place: String,
    /// The one family of the host's addresses that is meant, if it is one.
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
        let Protocol::Tcp(port) = parts.next()? else { return None };
        let peer = parts.find_map(|part| if let Protocol::P2p(peer) = part { Some(peer) } else { None });
        Some(Self { place: format!("{host}:{port}"), is_ipv6, peer })
    }

    /// The first of the host's addresses that takes a connection.
    async fn connect(&self) -> Result<SocketAddr, Miss> {
        let resolved = timeout(LAYER_TIMEOUT, lookup_host(&self.place)).await.ok().and_then(Result::ok);
        let is_meant = |socket: &SocketAddr| self.is_ipv6.is_none_or(|is_ipv6| is_ipv6 == socket.is_ipv6());
        let sockets = resolved.into_iter().flatten().filter(is_meant).take(SOCKETS_MAX);
        let attempts: Vec<_> = sockets.map(|socket| Box::pin(knock(socket))).collect();
        if attempts.is_empty() {
            return Err(Miss::Unresolved);
        }
        // Of several failures the last is told: it came furthest.
        select_ok(attempts).await.map(|(socket, _)| socket)
    }
}

async fn knock(socket: SocketAddr) -> Result<SocketAddr, Miss> {
    let connected = timeout(LAYER_TIMEOUT, TcpStream::connect(socket)).await.map_err(|_| Miss::Silent)?;
    connected.map(|_| socket).map_err(|error| match Errno::from_io_error(&error) {
        Some(Errno::CONNREFUSED) => Miss::Refused,
        Some(Errno::NETUNREACH | Errno::ADDRNOTAVAIL | Errno::AFNOSUPPORT) => {
            Miss::NoRoute { is_ipv6: socket.is_ipv6() }
        }
        _ => Miss::Silent,
    })
}

/// The node of our chain that listens at a socket.
async fn greet(control: &Control, events: &mut Events, socket: SocketAddr) -> Result<PeerId, Miss> {
    let address = tcp_address(socket.ip(), socket.port());
    let Ok(Ok(())) = timeout(LAYER_TIMEOUT, control.dial(address)).await else { return Err(Miss::NoNode) };
    let greeting = async {
        loop {
            match events.recv().await.ok_or(Miss::HungUp)? {
                Event::PeerUp { peer } => return Ok(peer),
                Event::PeerRefused { reason: Refusal::ForeignChain { .. }, .. } => return Err(Miss::Foreign),
                _ => {}
            }
        }
    };
    timeout(LAYER_TIMEOUT, greeting).await.unwrap_or(Err(Miss::HungUp))
}

/// Only validators answer the question for the time, but a refusal comes in an envelope too, whose id holds its sender's mesh time.
async fn clock_ahead_ms(control: &Control, context: &ChainContext, peer: PeerId) -> Option<i64> {
    let mut sealer = Sealer::new(context, NodeId(0), 0);
    let (sent, question) = (TimeUs(wall_us()), encode(&ControlMessage::Request(ControlRequest::Clock)));
    let question = sealer.seal(sent, TimeUs(i64::MAX), question).encode().ok()?;
    let answer = control.request(peer, lanes::CONTROL, question.into(), LAYER_TIMEOUT).await.ok()?;
    let halfway_ms = sent.0.midpoint(wall_us()) / 1_000;
    halfway_ms.checked_sub_unsigned(sealer.open(sent, &answer).ok()?.id.unix_ms())
}
