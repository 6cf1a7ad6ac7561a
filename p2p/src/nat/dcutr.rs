//! Direct Connection Upgrade through Relay
//! (<https://github.com/libp2p/specs/blob/master/relay/DCUtR.md>).
//!
//! Two nodes behind NAT exchange their public addresses over a circuit, and then dial each other at
//! the same moment. Each NAT mistakes the other node's packets for replies, and TCP joins the two
//! dials into one connection.
//!
//! This is the exchange of addresses. It replaces `libp2p-dcutr` 0.15, which gives up after three
//! attempts on a circuit, dials any address that a peer names without a limit, and overflows a
//! counter at a peer's 256th attempt. See docs/adr/0050-dial-back-reachability.md.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use asynchronous_codec::Framed;
use futures::{AsyncRead, AsyncWrite, SinkExt as _, StreamExt as _};
use libp2p::{Multiaddr, StreamProtocol};
use mesh30k_backoff::SplitMix;
use prost_codec::Codec;

use crate::clock;
use crate::peers::address::{ip_of, is_relayed, port_of, tcp_address};

pub(crate) const PROTOCOL: StreamProtocol = StreamProtocol::new("/libp2p/dcutr");
/// Maximum size of a message, from the specification.
const MESSAGE_BYTES_MAX: usize = 4_096;
/// Maximum number of addresses that a node offers.
pub(crate) const ADDRESSES_MAX: usize = 4;
/// The message types.
const CONNECT: i32 = 100;
const SYNC: i32 = 300;

/// The specification's only message.
#[derive(prost::Message)]
struct HolePunch {
    #[prost(int32, required, tag = "1")]
    kind: i32,
    #[prost(bytes = "vec", repeated, tag = "2")]
    addresses: Vec<Vec<u8>>,
}

/// The reason why an exchange gave no address to dial.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExchangeError {
    #[error("cannot open a stream: {0}")]
    Open(#[from] libp2p_stream::OpenStreamError),
    #[error("the stream failed: {0}")]
    Stream(#[from] prost_codec::Error),
    #[error("the peer declined, or sent an unexpected message")]
    Declined,
    #[error("the peer has no address on a network that this node is on")]
    NoCommonNetwork,
    #[error("the peer did not answer in time")]
    Timeout(#[from] tokio::time::error::Elapsed),
}

/// Returns the TCP endpoint of a multiaddress, unless it is relayed, loopback, unspecified,
/// link-local, multicast or broadcast.
pub(crate) fn remote_socket(address: &Multiaddr) -> Option<SocketAddr> {
    if is_relayed(address) {
        return None;
    }
    let ip = ip_of(address)?;
    let is_special = match ip {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    let is_remote = !(is_special || ip.is_loopback() || ip.is_unspecified() || ip.is_multicast());
    is_remote.then_some(SocketAddr::new(ip, port_of(address)?))
}

/// Returns whether an address is private (RFC 1918, RFC 6598 and RFC 4193).
pub(crate) fn is_private(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_private() || matches!(ip.octets(), [100, 64..=127, ..]),
        IpAddr::V6(ip) => ip.is_unique_local(),
    }
}

/// Picks one of this node's addresses and one of the peer's, of the same family, and both private
/// or both public. A node that is seen only on the internet therefore cannot be made to dial into
/// its own LAN.
///
/// There is only one pair per attempt. With two, each end could keep a different connection and
/// drop the other.
fn pick_pair(
    own: &[SocketAddr],
    theirs: &[SocketAddr],
    rng: &mut SplitMix,
) -> Option<(SocketAddr, SocketAddr)> {
    let network = |socket: &SocketAddr| (socket.is_ipv4(), is_private(socket.ip()));
    let all = own
        .iter()
        .flat_map(|own| theirs.iter().map(move |theirs| (*own, *theirs)));
    let pairs: Vec<_> = all
        .filter(|(own, theirs)| network(own) == network(theirs))
        .collect();
    let pick = rng.below(u64::try_from(pairs.len()).ok()?);
    pairs.get(usize::try_from(pick).ok()?).copied()
}

struct Exchange<S>(Framed<S, Codec<HolePunch>>);

impl<S: AsyncRead + AsyncWrite + Unpin> Exchange<S> {
    fn new(stream: S) -> Self {
        Self(Framed::new(stream, Codec::new(MESSAGE_BYTES_MAX)))
    }

    async fn send(&mut self, kind: i32, sockets: &[SocketAddr]) -> Result<(), ExchangeError> {
        let addresses = sockets
            .iter()
            .map(|socket| tcp_address(socket.ip(), socket.port()).to_vec())
            .collect();
        Ok(self.0.send(HolePunch { kind, addresses }).await?)
    }

    /// Returns the usable addresses of the next message, which must be of this kind.
    async fn receive(&mut self, kind: i32) -> Result<Vec<SocketAddr>, ExchangeError> {
        let message = self
            .0
            .next()
            .await
            .transpose()?
            .filter(|it| it.kind == kind)
            .ok_or(ExchangeError::Declined)?;
        let addresses = message
            .addresses
            .into_iter()
            .filter_map(|bytes| Multiaddr::try_from(bytes).ok());
        Ok(addresses
            .filter_map(|address| remote_socket(&address))
            .take(ADDRESSES_MAX)
            .collect())
    }
}

/// Offers this node's addresses. Returns the address to dial, and the time until the responder
/// starts its own dial.
pub(crate) async fn initiate(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    own: &[SocketAddr],
    rng: &mut SplitMix,
) -> Result<(SocketAddr, Duration), ExchangeError> {
    let mut exchange = Exchange::new(stream);
    let sent_at = clock::now();
    exchange.send(CONNECT, own).await?;
    let theirs = exchange.receive(CONNECT).await?;
    let round_trip = clock::now().saturating_duration_since(sent_at);
    let (_, target) = pick_pair(own, &theirs, rng).ok_or(ExchangeError::NoCommonNetwork)?;
    exchange.send(SYNC, &[]).await?;
    // Dropping the stream would reset it, and the responder might never read the last message.
    exchange.0.close().await?;
    Ok((target, round_trip / 2))
}

/// Answers an offer with one of this node's addresses. Returns the address to dial at once.
pub(crate) async fn respond(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    own: &[SocketAddr],
    rng: &mut SplitMix,
) -> Result<SocketAddr, ExchangeError> {
    let mut exchange = Exchange::new(stream);
    let theirs = exchange.receive(CONNECT).await?;
    let (chosen, target) = pick_pair(own, &theirs, rng).ok_or(ExchangeError::NoCommonNetwork)?;
    exchange.send(CONNECT, &[chosen]).await?;
    exchange.receive(SYNC).await?;
    Ok(target)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio_util::compat::TokioAsyncReadCompatExt as _;

    use super::*;

    const HOME: &str = "198.51.100.7:7430";

    /// Plays the initiator against [`respond`]. The bytes are written by hand from the
    /// specification's schema.
    async fn offer(addresses: &[&str]) -> (Result<SocketAddr, ExchangeError>, Vec<u8>) {
        let mut connect = vec![0x08, 100];
        for address in addresses {
            let bytes = address.parse::<Multiaddr>().unwrap().to_vec();
            connect.extend([0x12, u8::try_from(bytes.len()).unwrap()]);
            connect.extend(bytes);
        }
        let (mut peer, stream) = tokio::io::duplex(1_024);
        let sync = [3, 0x08, 0xac, 0x02];
        peer.write_all(&[&[u8::try_from(connect.len()).unwrap()], &connect[..], &sync].concat())
            .await
            .unwrap();
        let target = respond(
            stream.compat(),
            &[HOME.parse().unwrap()],
            &mut SplitMix::new(1),
        )
        .await;
        let mut answer = Vec::new();
        peer.read_to_end(&mut answer).await.unwrap();
        (target, answer)
    }

    #[tokio::test]
    async fn responder_follows_the_specification() {
        let (target, answer) =
            offer(&["/ip6/2001:db8::1/tcp/1", "/ip4/203.0.113.9/tcp/40000"]).await;
        assert_eq!(target.unwrap(), "203.0.113.9:40000".parse().unwrap());
        assert_eq!(
            answer,
            [12, 0x08, 100, 0x12, 8, 4, 198, 51, 100, 7, 6, 0x1d, 0x06]
        );
    }

    #[tokio::test]
    async fn peer_cannot_aim_a_dial_at_this_machine_or_its_lan() {
        for address in [
            "/ip4/127.0.0.1/tcp/7400",
            "/ip6/::ffff:127.0.0.1/tcp/7400",
            "/ip4/0.0.0.0/tcp/7400",
            "/ip4/192.168.1.1/tcp/80",
            "/ip4/100.100.100.100/tcp/80",
            "/ip4/169.254.169.254/tcp/80",
            "/ip4/224.0.0.1/tcp/80",
            "/dns4/localhost/tcp/7400",
            "/ip4/203.0.113.9/tcp/1/p2p-circuit",
        ] {
            let (target, answer) = offer(&[address]).await;
            assert!(
                matches!(target, Err(ExchangeError::NoCommonNetwork)) && answer.is_empty(),
                "{address}"
            );
        }
    }

    #[tokio::test]
    async fn both_ends_dial_the_same_family() {
        let one = [HOME, "[2001:db8::7]:7430"].map(|text| text.parse().unwrap());
        let other = ["[2001:db8:1::9]:7430", "203.0.113.9:40000"].map(|text| text.parse().unwrap());
        let mut families = std::collections::BTreeSet::new();
        for seed in 0..16 {
            let (left, right) = tokio::io::duplex(1_024);
            let [mut left_rng, mut right_rng] = [seed, !seed].map(SplitMix::new);
            let (initiated, responded) = tokio::join!(
                initiate(left.compat(), &one, &mut left_rng),
                respond(right.compat(), &other, &mut right_rng)
            );
            families.insert((initiated.unwrap().0.is_ipv4(), responded.unwrap().is_ipv4()));
        }
        assert_eq!(families, [(false, false), (true, true)].into());
    }
}
