//! Whether a connected peer takes connections that it did not open.

use std::net::IpAddr;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use libp2p::core::Endpoint;
use libp2p::core::transport::{DialOpts, PortUse};
use libp2p::identity::Keypair;
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId, Transport as _, tcp};

use crate::address::{ip_of, is_relayed, port_of, tcp_address};
use crate::directory::PeerInfo;
use crate::transport;

/// How long a dial back takes, at most: a router that drops it says nothing.
pub const DIAL_BACK_TIMEOUT: Duration = Duration::from_secs(2);
/// Addresses tried in one.
const ADDRESSES_MAX: usize = 4;

/// Whether a peer answers with its own key at one of `addresses`. Only the host it is connected from is dialled, so that nobody has
/// this node knock at others' doors; a peer on loopback is believed about loopback.
pub async fn dial_back(peer: &PeerInfo, addresses: &[Multiaddr]) -> bool {
    let search = async {
        let hosts = resolve(&peer.address).await;
        let tries = addresses.iter().take(ADDRESSES_MAX).map(|address| who_answers(peer.peer, &hosts, address));
        let tries: FuturesUnordered<_> = tries.collect();
        tries.any(|found| std::future::ready(found == Some(peer.peer))).await
    };
    tokio::time::timeout(DIAL_BACK_TIMEOUT, search).await.unwrap_or(false)
}

async fn who_answers(asker: PeerId, hosts: &[IpAddr], address: &Multiaddr) -> Option<PeerId> {
    let ip = resolve(address).await.into_iter().find(|ip| hosts.contains(ip))?;
    if ip.is_loopback() { Some(asker) } else { shake_hands(tcp_address(ip, port_of(address)?)).await }
}

/// From a port and with a key of its own: a router lets in what looks like an answer, and the peer would take a second connection of
/// this node for the successor of the first.
async fn shake_hands(address: Multiaddr) -> Option<PeerId> {
    let sockets = tcp::tokio::Transport::new(tcp::Config::default());
    let mut carrier = transport::secured(&Keypair::generate_ed25519(), DIAL_BACK_TIMEOUT, sockets).ok()?;
    let dial = carrier.dial(address, DialOpts { role: Endpoint::Dialer, port_use: PortUse::New }).ok()?;
    dial.await.ok().map(|(peer, _connection)| peer)
}

async fn resolve(address: &Multiaddr) -> Vec<IpAddr> {
    match address.iter().next() {
        _ if is_relayed(address) => Vec::new(),
        Some(Protocol::Dns(name) | Protocol::Dns4(name) | Protocol::Dns6(name)) => {
            let found = tokio::net::lookup_host((name.into_owned(), 0)).await;
            found.into_iter().flatten().map(|socket| socket.ip().to_canonical()).collect()
        }
        _ => ip_of(address).into_iter().collect(),
    }
}
