//! The addresses of this machine's network interfaces, and from where each can be reached.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};

use mesh30k_api::status::{AddressRow, AddressScope};
use mesh30k_p2p::{Multiaddr, ip_of, port_of, tcp_address};

/// Name prefixes of VPN interfaces.
const VPN_INTERFACES: [&str; 5] = ["tailscale", "wg", "tun", "utun", "zt"];
/// Name prefixes of the interfaces that lead to containers and virtual machines, which other
/// machines cannot reach.
const BRIDGE_INTERFACES: [&str; 8] = [
    "docker", "br-", "veth", "virbr", "lxcbr", "lxdbr", "cni", "podman",
];

/// An address at which this node listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalAddress {
    /// The multiaddress, without a `/p2p/` suffix.
    pub multiaddr: String,
    pub ip: IpAddr,
    pub scope: AddressScope,
}

/// Expands listen multiaddresses to the addresses of this machine's interfaces, widest scope first.
///
/// Link-local addresses are left out. So are the bridges of containers, unless the machine has no
/// other network. An interface often has many temporary IPv6 addresses, so only the lowest of each
/// /64 is listed.
pub fn local_addresses(listen: &[String]) -> Vec<LocalAddress> {
    let interfaces = if_addrs::get_if_addrs()
        .inspect_err(|error| tracing::debug!(%error, "cannot list the network interfaces"))
        .unwrap_or_default();
    let usable = interfaces.iter().filter(|interface| {
        interface.is_oper_up() || interface.is_loopback() || is_vpn(&interface.name)
    });
    let all: Vec<(&str, IpAddr)> = interfaces
        .iter()
        .map(|interface| (interface.name.as_str(), interface.ip()))
        .collect();
    let usable: Vec<(&str, IpAddr)> = usable
        .map(|interface| (interface.name.as_str(), interface.ip()))
        .collect();

    // Some virtual interfaces never report that they are up.
    expand(
        listen,
        if usable.iter().all(|(_, ip)| ip.is_loopback()) {
            &all
        } else {
            &usable
        },
    )
}

fn expand(listen: &[String], interfaces: &[(&str, IpAddr)]) -> Vec<LocalAddress> {
    let mut candidates = Vec::new();
    for address in listen
        .iter()
        .filter_map(|text| text.parse::<Multiaddr>().ok())
    {
        let Some((bound, port)) = ip_of(&address).zip(port_of(&address)) else {
            continue;
        };
        if bound.is_unspecified() {
            let same_family = interfaces
                .iter()
                .filter(|(_, ip)| ip.is_ipv4() == bound.is_ipv4());
            candidates.extend(same_family.map(|&(name, ip)| (name, ip, port)));
        } else {
            let name = interfaces
                .iter()
                .find(|(_, ip)| *ip == bound)
                .map_or("", |(name, _)| *name);
            candidates.push((name, bound, port));
        }
    }

    candidates.retain(|(_, ip, _)| !is_link_local(*ip));
    if candidates
        .iter()
        .any(|(name, ip, _)| !ip.is_loopback() && !is_bridge(name))
    {
        candidates.retain(|(name, ..)| !is_bridge(name));
    }

    candidates.sort_by_key(|(_, ip, _)| *ip);
    let mut listed = BTreeSet::new();
    candidates.retain(|(_, ip, port)| listed.insert((without_interface_id(*ip), *port)));

    let local = |(name, ip, port)| {
        let scope = if is_vpn(name) {
            AddressScope::Vpn
        } else {
            scope_of(ip)
        };
        LocalAddress {
            multiaddr: tcp_address(ip, port).to_string(),
            ip,
            scope,
        }
    };
    let mut addresses: Vec<LocalAddress> = candidates.into_iter().map(local).collect();
    addresses.sort_by_key(|address| {
        (
            Reverse(address.scope),
            address.ip,
            address.multiaddr.clone(),
        )
    });
    addresses
}

/// Lists `others` and the `local` addresses without duplicates, widest scope first. A DNS name
/// counts as an internet address.
pub fn address_rows(others: &[String], local: &[LocalAddress]) -> Vec<AddressRow> {
    let mut rows: Vec<AddressRow> = Vec::new();
    for address in others
        .iter()
        .chain(local.iter().map(|entry| &entry.multiaddr))
    {
        if rows.iter().all(|row| row.address != *address) {
            let local_scope = local
                .iter()
                .find(|entry| entry.multiaddr == *address)
                .map(|entry| entry.scope);
            rows.push(AddressRow {
                address: address.clone(),
                scope: local_scope.unwrap_or_else(|| scope_of_text(address)),
            });
        }
    }
    rows.sort_by_key(|row| Reverse(row.scope));
    rows
}

/// Selects up to `max` of the `rows` from [`address_rows`]. It prefers the widest scope, but always
/// includes one LAN address. A loopback address is used only if there is no other. Routers often
/// block IPv6, so all IPv6 addresses but the first come last.
pub fn best_addresses(mut rows: Vec<AddressRow>, max: usize) -> Vec<String> {
    if rows.iter().any(|row| row.scope != AddressScope::Machine) {
        rows.retain(|row| row.scope != AddressScope::Machine);
    }

    let is_ipv6 = |row: &AddressRow| row.address.starts_with("/ip6/");
    let first_ipv6 = rows
        .iter()
        .find(|row| is_ipv6(row))
        .map(|row| row.address.clone());
    rows.sort_by_key(|row| is_ipv6(row) && first_ipv6.as_ref() != Some(&row.address));

    if let Some(lan) = rows
        .iter()
        .position(|row| row.scope == AddressScope::Lan)
        .filter(|at| *at >= max)
    {
        rows.swap(lan, max.saturating_sub(1));
    }

    rows.into_iter().take(max).map(|row| row.address).collect()
}

/// Clears the lower 64 bits of an IPv6 address.
pub(crate) fn without_interface_id(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V4(_) => ip,
        IpAddr::V6(ip) => IpAddr::V6(ip & Ipv6Addr::from_bits(u128::MAX << 64)),
    }
}

pub(crate) fn scope_of_text(address: &str) -> AddressScope {
    address
        .parse()
        .map_or(AddressScope::Internet, |address| scope_of_address(&address))
}

pub(crate) fn scope_of_address(address: &Multiaddr) -> AddressScope {
    ip_of(address).map_or(AddressScope::Internet, scope_of)
}

pub(crate) fn scope_of(ip: IpAddr) -> AddressScope {
    match ip {
        _ if ip.is_loopback() => AddressScope::Machine,
        // 100.64.0.0/10 (RFC 6598), which Tailscale and similar VPNs use.
        IpAddr::V4(ip) if matches!(ip.octets(), [100, 64..=127, ..]) => AddressScope::Vpn,
        IpAddr::V4(ip) if ip.is_private() => AddressScope::Lan,
        IpAddr::V6(ip) if ip.is_unique_local() => AddressScope::Lan,
        _ if is_link_local(ip) => AddressScope::Lan,
        _ => AddressScope::Internet,
    }
}

fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

fn is_vpn(interface: &str) -> bool {
    VPN_INTERFACES
        .iter()
        .any(|prefix| interface.starts_with(prefix))
}

fn is_bridge(interface: &str) -> bool {
    BRIDGE_INTERFACES
        .iter()
        .any(|prefix| interface.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::AddressScope::{Internet, Lan, Machine, Vpn};
    use super::*;

    fn found(listen: &str, interfaces: &[(&str, &str)]) -> Vec<(String, AddressScope)> {
        let interfaces: Vec<_> = interfaces
            .iter()
            .map(|(name, ip)| (*name, ip.parse().unwrap()))
            .collect();
        expand(&[listen.to_owned()], &interfaces)
            .into_iter()
            .map(|one| (one.ip.to_string(), one.scope))
            .collect()
    }

    #[test]
    fn lists_useful_interfaces_widest_first() {
        let any = "/ip4/0.0.0.0/tcp/7430";
        let at = |ip: &str, scope| (ip.to_owned(), scope);
        let laptop = [
            ("lo", "127.0.0.1"),
            ("docker0", "172.17.0.1"),
            ("wlan0", "192.168.1.5"),
            ("wlan0", "2001:db8::5"),
            ("wlan0", "2001:db8::9c41:7e02:55aa:1"),
            ("wlan0", "fe80::5"),
            ("eth0", "169.254.3.3"),
            ("wg0", "10.9.0.2"),
        ];
        assert_eq!(
            found(any, &laptop),
            [
                at("10.9.0.2", Vpn),
                at("192.168.1.5", Lan),
                at("127.0.0.1", Machine)
            ]
        );
        assert_eq!(
            found("/ip6/::/tcp/7430", &laptop),
            [at("2001:db8::5", Internet)]
        );
        assert_eq!(
            found("/ip4/127.0.0.3/tcp/1", &laptop),
            [at("127.0.0.3", Machine)]
        );
        let namespace = [("lo", "127.0.0.1"), ("veth1", "198.51.100.7")];
        assert_eq!(
            found(any, &namespace),
            [at("198.51.100.7", Internet), at("127.0.0.1", Machine)]
        );
        assert_eq!(scope_of_text("/ip4/100.101.1.1/tcp/1"), Vpn);
    }

    #[test]
    fn ipv6_addresses_do_not_displace_the_vpn_address() {
        let ips = [
            "2001:db8:1::5",
            "2001:db8:1::abcd",
            "2001:db8:2::5",
            "100.101.1.1",
            "192.168.1.5",
        ];
        let all = ips.map(|ip| tcp_address(ip.parse().unwrap(), 7430).to_string());
        assert_eq!(
            best_addresses(address_rows(&all, &[]), 4),
            [0, 3, 4, 1].map(|index| all[index].clone())
        );
    }
}
