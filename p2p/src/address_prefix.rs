//! Networks by address: whoever has one address of them easily has the others.

use std::fmt;
use std::net::IpAddr;

use libp2p::Multiaddr;

use crate::address::ip_of;

/// What limits by address count by: a /24 of IPv4, a /48 of IPv6.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AddressPrefix {
    /// The first 24 bits.
    V4([u8; 3]),
    /// The first 48 bits.
    V6([u8; 6]),
    /// An address that names no IP address; they all share one place.
    Other,
}

impl AddressPrefix {
    /// That of the first IP address a multiaddress names.
    #[must_use]
    pub fn of(address: &Multiaddr) -> Self {
        match ip_of(address) {
            Some(IpAddr::V4(ip)) => {
                let [a, b, c, _] = ip.octets();
                Self::V4([a, b, c])
            }
            Some(IpAddr::V6(ip)) => {
                let [a, b, c, d, e, f, ..] = ip.octets();
                Self::V6([a, b, c, d, e, f])
            }
            None => Self::Other,
        }
    }
}

impl fmt::Display for AddressPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::V4([a, b, c]) => write!(f, "{a}.{b}.{c}.0/24"),
            Self::V6([a, b, c, d, e, g]) => write!(f, "{a:02x}{b:02x}:{c:02x}{d:02x}:{e:02x}{g:02x}::/48"),
            Self::Other => f.write_str("no IP address"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_one_network_share_a_prefix_however_they_are_written() {
        let of = |text: &str| AddressPrefix::of(&text.parse().unwrap()).to_string();
        assert_eq!(of("/ip4/192.0.2.7/tcp/7430"), "192.0.2.0/24");
        assert_eq!(of("/ip6/::ffff:192.0.2.250/tcp/1"), "192.0.2.0/24");
        assert_eq!(of("/ip6/2001:db8:7:1::9/tcp/7430"), "2001:0db8:0007::/48");
        assert_eq!(of("/memory/5"), "no IP address");
    }
}
