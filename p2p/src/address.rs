//! Reading multiaddresses.

use std::net::IpAddr;

use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;

/// The first IP address that a multiaddress names; IPv4 written as IPv6 is IPv4.
#[must_use]
pub fn ip_of(address: &Multiaddr) -> Option<IpAddr> {
    address.iter().find_map(|part| match part {
        Protocol::Ip4(ip) => Some(IpAddr::V4(ip)),
        Protocol::Ip6(ip) => Some(ip.to_canonical()),
        _ => None,
    })
}

/// The first TCP port that a multiaddress names.
#[must_use]
pub fn port_of(address: &Multiaddr) -> Option<u16> {
    address.iter().find_map(|part| if let Protocol::Tcp(port) = part { Some(port) } else { None })
}

/// The multiaddress of a TCP port.
#[must_use]
pub fn tcp_address(ip: IpAddr, port: u16) -> Multiaddr {
    Multiaddr::from(ip).with(Protocol::Tcp(port))
}

/// `/p2p-circuit`: the address of a peer that is reached through whichever relay has it.
#[must_use]
pub fn through_any_relay() -> Multiaddr {
    Protocol::P2pCircuit.into()
}

pub(crate) fn is_relayed(address: &Multiaddr) -> bool {
    address.iter().any(|part| part == Protocol::P2pCircuit)
}

/// Whether a peer that is connected from `remote` is believed to listen at `told`. What it has behind its router is of no use to
/// others, and nobody may have this node dial third parties.
pub(crate) fn is_credible(told: &Multiaddr, remote: &Multiaddr) -> bool {
    let is_same_host = match (told.iter().next(), remote.iter().next()) {
        (Some(Protocol::Memory(_)), Some(Protocol::Memory(_))) => true,
        _ => ip_of(told).is_some() && ip_of(told) == ip_of(remote),
    };
    is_same_host && !is_relayed(told)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_believed_only_about_the_host_it_is_connected_from() {
        let believed = |told: &str, remote: &str| is_credible(&told.parse().unwrap(), &remote.parse().unwrap());
        let remote = "/ip4/198.51.100.7/tcp/50123";
        assert!(believed("/ip4/198.51.100.7/tcp/7430", remote));
        for told in [
            "/ip4/192.168.1.2/tcp/7430",
            "/ip4/127.0.0.1/tcp/7430",
            "/dns4/example.org/tcp/80",
            "/ip4/198.51.100.7/tcp/7430/p2p-circuit",
        ] {
            assert!(!believed(told, remote) && !believed(told, "/p2p-circuit"), "{told}");
        }
    }
}
