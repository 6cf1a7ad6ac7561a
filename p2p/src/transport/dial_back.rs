//! Dial-back reachability check: tests whether a connected peer accepts inbound connections.

use std::net::IpAddr;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use libp2p::core::Endpoint;
use libp2p::core::transport::{DialOpts, PortUse};
use libp2p::identity::Keypair;
use libp2p::{Multiaddr, PeerId, Transport as _, tcp};
use tokio::sync::Semaphore;

use super::resolver;
use crate::config::STREAMS_MAX;
use crate::peers::address::{ip_of, is_relayed, port_of, tcp_address};
use crate::peers::directory::PeerInfo;
use crate::transport;

/// The longest timeout of a dial-back. One is needed because a NAT router may drop the connection
/// attempt silently.
pub const DIAL_BACK_TIMEOUT: Duration = Duration::from_secs(8);
/// The part of the timeout that does not depend on the distance. It covers a lost SYN.
const TIMEOUT_BASE: Duration = Duration::from_millis(1_200);
/// Maximum number of addresses tried per dial-back.
const ADDRESSES_MAX: usize = 4;

/// Limits concurrent DNS lookups. Any peer can cause them, so they do not share a limit with this
/// node's own dials.
static LOOKUPS: Semaphore = Semaphore::const_new(8);

/// Returns whether the peer can be dialled at one of `addresses`. The handshake must yield the
/// peer's own id.
///
/// All addresses must resolve to the peer's observed IP address. This prevents a reflection attack,
/// in which the peer makes nodes dial a third party. If the peer is connected over loopback, its
/// loopback addresses are accepted without dialling.
pub async fn dial_back(peer: &PeerInfo, addresses: &[Multiaddr]) -> bool {
    let search = async {
        let hosts = resolve(&peer.address).await?;
        let tries = FuturesUnordered::new();
        for address in addresses.iter().take(ADDRESSES_MAX) {
            let ip = resolve(address)
                .await?
                .into_iter()
                .find(|ip| hosts.contains(ip))?;
            let Some(port) = port_of(address) else {
                continue;
            };
            tries.push(async move {
                ip.is_loopback() || shake_hands(tcp_address(ip, port)).await == Some(peer.peer)
            });
        }
        Some(tries.any(std::future::ready).await)
    };

    // TCP and Noise each need an exchange.
    let handshakes = peer.round_trip_timeout * 2;
    let timeout = (TIMEOUT_BASE + handshakes).min(DIAL_BACK_TIMEOUT);
    tokio::time::timeout(timeout, search).await == Ok(Some(true))
}

/// Dials from a new source port with a temporary key, and returns the remote peer id.
///
/// A NAT router could mistake a dial from the listen port for return traffic and let it through.
/// The temporary key stops the peer from replacing its existing connection to this node.
async fn shake_hands(address: Multiaddr) -> Option<PeerId> {
    let sockets = tcp::tokio::Transport::new(tcp::Config::default());
    let mut carrier = transport::secured(
        &Keypair::generate_ed25519(),
        DIAL_BACK_TIMEOUT,
        STREAMS_MAX,
        None,
        sockets,
    )
    .ok()?;
    let dial = carrier
        .dial(
            address,
            DialOpts {
                role: Endpoint::Dialer,
                port_use: PortUse::New,
            },
        )
        .ok()?;
    dial.await.ok().map(|(peer, _connection)| peer)
}

async fn resolve(address: &Multiaddr) -> Option<Vec<IpAddr>> {
    if is_relayed(address) {
        None
    } else if resolver::is_named(address) {
        resolver::lookup(address, &LOOKUPS).await.ok()
    } else {
        ip_of(address).map(|ip| vec![ip])
    }
}
