//! Whether a connected peer takes connections that it did not open.

use std::net::{IpAddr, ToSocketAddrs as _};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use libp2p::core::Endpoint;
use libp2p::core::transport::{DialOpts, PortUse};
use libp2p::identity::Keypair;
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId, Transport as _, tcp};
use tokio::sync::Semaphore;

use crate::address::{ip_of, is_relayed, port_of, tcp_address};
use crate::directory::PeerInfo;
use crate::transport;

/// How long a dial back takes, at most: a router that drops it says nothing.
pub const DIAL_BACK_TIMEOUT: Duration = Duration::from_secs(2);
/// Addresses tried in one.
const ADDRESSES_MAX: usize = 4;

/// Names that are looked up at a time: each holds a thread for as long as its owner's server likes.
static LOOKUPS: Semaphore = Semaphore::const_new(8);

/// Whether a peer answers with its own key at one of `addresses`. All of them have to lead to the host it is connected from, so that
/// nobody sends this node or others to third parties; a peer on loopback is believed about loopback.
pub async fn dial_back(peer: &PeerInfo, addresses: &[Multiaddr]) -> bool {
    let search = async {
        let (hosts, tries) = (resolve(&peer.address).await?, FuturesUnordered::new());
        for address in addresses.iter().take(ADDRESSES_MAX) {
            let ip = resolve(address).await?.into_iter().find(|ip| hosts.contains(ip))?;
            let Some(port) = port_of(address) else { continue };
            tries.push(async move { ip.is_loopback() || shake_hands(tcp_address(ip, port)).await == Some(peer.peer) });
        }
        Some(tries.any(std::future::ready).await)
    };
    tokio::time::timeout(DIAL_BACK_TIMEOUT, search).await == Ok(Some(true))
}

/// From a port and with a key of its own: a router lets in what looks like an answer, and the peer would take a second connection of
/// this node for the successor of the first.
async fn shake_hands(address: Multiaddr) -> Option<PeerId> {
    let sockets = tcp::tokio::Transport::new(tcp::Config::default());
    let mut carrier = transport::secured(&Keypair::generate_ed25519(), DIAL_BACK_TIMEOUT, sockets).ok()?;
    let dial = carrier.dial(address, DialOpts { role: Endpoint::Dialer, port_use: PortUse::New }).ok()?;
    dial.await.ok().map(|(peer, _connection)| peer)
}

async fn resolve(address: &Multiaddr) -> Option<Vec<IpAddr>> {
    match address.iter().next()? {
        _ if is_relayed(address) => None,
        Protocol::Dns(name) | Protocol::Dns4(name) | Protocol::Dns6(name) => {
            let (name, place) = (name.into_owned(), LOOKUPS.acquire().await.ok()?);
            let (found, _place) = tokio::task::spawn_blocking(|| ((name, 0).to_socket_addrs(), place)).await.ok()?;
            Some(found.ok()?.map(|socket| socket.ip().to_canonical()).collect())
        }
        _ => ip_of(address).map(|ip| vec![ip]),
    }
}
