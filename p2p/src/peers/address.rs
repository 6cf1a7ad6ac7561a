//! Multiaddress helpers.

use std::net::IpAddr;

use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;

/// Returns the first IP address in a multiaddress. IPv4-mapped IPv6 addresses are converted to
/// IPv4.
pub fn ip_of(address: &Multiaddr) -> Option<IpAddr> {
    address.iter().find_map(|part| match part {
        Protocol::Ip4(ip) => Some(IpAddr::V4(ip)),
        Protocol::Ip6(ip) => Some(ip.to_canonical()),
        _ => None,
    })
}

/// Returns the first TCP port in a multiaddress.
pub fn port_of(address: &Multiaddr) -> Option<u16> {
    address.iter().find_map(|part| {
        if let Protocol::Tcp(port) = part {
            Some(port)
        } else {
            None
        }
    })
}

/// Builds the multiaddress of a TCP endpoint.
pub fn tcp_address(ip: IpAddr, port: u16) -> Multiaddr {
    Multiaddr::from(ip).with(Protocol::Tcp(port))
}

/// Returns `/p2p-circuit`, the address of a peer that is reachable through any relay on which it
/// has a reservation.
pub fn through_any_relay() -> Multiaddr {
    Protocol::P2pCircuit.into()
}

pub(crate) fn is_relayed(address: &Multiaddr) -> bool {
    address.iter().any(|part| part == Protocol::P2pCircuit)
}

/// Returns whether to trust a peer's advertised listen address. `remote` is the observed address of
/// the peer's connection.
///
/// The two IP addresses must match. A private address behind NAT is useless to other nodes. An
/// arbitrary address would let the peer use this node for a reflection attack on a third party.
pub(crate) fn is_credible(advertised: &Multiaddr, remote: &Multiaddr) -> bool {
    let is_same_host = match (advertised.iter().next(), remote.iter().next()) {
        (Some(Protocol::Memory(_)), Some(Protocol::Memory(_))) => true,
        _ => ip_of(advertised).is_some() && ip_of(advertised) == ip_of(remote),
    };
    is_same_host && !is_relayed(advertised)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advertised_address_must_match_remote_host() {
        let believed = |advertised: &str, remote: &str| {
            is_credible(&advertised.parse().unwrap(), &remote.parse().unwrap())
        };
        let remote = "/ip4/198.51.100.7/tcp/50123";
        assert!(believed("/ip4/198.51.100.7/tcp/7430", remote));
        for advertised in [
            "/ip4/192.168.1.2/tcp/7430",
            "/ip4/127.0.0.1/tcp/7430",
            "/dns4/example.org/tcp/80",
            "/ip4/198.51.100.7/tcp/7430/p2p-circuit",
        ] {
            assert!(
                !believed(advertised, remote) && !believed(advertised, "/p2p-circuit"),
                "{advertised}"
            );
        }
    }
}
