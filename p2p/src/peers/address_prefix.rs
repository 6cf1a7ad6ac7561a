//! IP address prefixes. Limits apply per prefix, because an attacker can easily obtain many
//! addresses in one network.

use std::fmt;
use std::net::IpAddr;

use libp2p::Multiaddr;

use super::address::ip_of;

/// An IPv4 /24 or IPv6 /48 network. All addresses in it share one limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AddressPrefix {
    /// The first 24 bits.
    V4([u8; 3]),
    /// The first 48 bits.
    V6([u8; 6]),
    /// An address without an IP component. All such addresses share one limit.
    Other,
}

impl AddressPrefix {
    /// Returns the prefix of the first IP address in a multiaddress.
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
            Self::V6([a, b, c, d, e, g]) => {
                write!(f, "{a:02x}{b:02x}:{c:02x}{d:02x}:{e:02x}{g:02x}::/48")
            }
            Self::Other => f.write_str("no IP address"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_network_has_same_prefix() {
        let of = |text: &str| AddressPrefix::of(&text.parse().unwrap()).to_string();
        assert_eq!(of("/ip4/192.0.2.7/tcp/7430"), "192.0.2.0/24");
        assert_eq!(of("/ip6/::ffff:192.0.2.250/tcp/1"), "192.0.2.0/24");
        assert_eq!(of("/ip6/2001:db8:7:1::9/tcp/7430"), "2001:0db8:0007::/48");
        assert_eq!(of("/memory/5"), "no IP address");
    }
}
