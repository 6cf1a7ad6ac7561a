//! Finds the only member that can connect the networks of a mesh.
//!
//! A member counts as reachable even if only its own LAN can dial it, so a mesh with several
//! reachable members may still depend on one of them. Such a member also publishes its global IPv6
//! address, which most routers block. That address therefore proves less than a public IPv4
//! address.

use std::collections::BTreeSet;
use std::net::IpAddr;

use mesh30k_api::status::AddressScope;
use mesh30k_ledger::types::NodeId;
use mesh30k_membership_core::seating::Candidate;
use mesh30k_p2p::{Control, PeerInfo, ip_of};
use mesh30k_runtime::roster::Roster;

use crate::reachability::{scope_of, scope_of_text, without_interface_id};

/// From where a reachable member can be dialled, narrowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    /// From its LAN. This includes a global IPv6 address that another member of the same /64 may
    /// have confirmed.
    Lan,
    /// At a global IPv6 address, in a /64 that has no other member.
    Ipv6,
    /// At a public IPv4 address, a DNS name or a VPN address.
    Outside,
}

/// Returns the only online member that can be dialled from outside its LAN, if this node sees that
/// the others need it.
pub fn only_relay(members: &[Candidate], roster: &Roster, control: &Control) -> Option<NodeId> {
    let published = |member: &Candidate| match roster.nodes.get(&member.node) {
        Some(node) if member.is_reachable => node.record.addresses.clone(),
        _ => Vec::new(),
    };
    let addresses: Vec<Vec<String>> = members.iter().map(published).collect();
    let all = members.iter().zip(reaches(&addresses));
    let online: Vec<_> = all
        .filter(|(member, _)| member.is_online)
        .map(|(member, reach)| (member.node, reach))
        .collect();

    let peers = control.peers();
    let own_ips: Vec<IpAddr> = control
        .listen_addresses()
        .iter()
        .filter_map(ip_of)
        .collect();
    let peer_ips: Vec<IpAddr> = peers
        .iter()
        .filter_map(|peer| ip_of(&peer.address))
        .collect();

    choose(
        &online,
        remote_networks(&own_ips, &peer_ips) > 1 || peers.iter().any(PeerInfo::is_relayed),
    )
}

/// Returns the widest reach of each member, given the addresses of all members. It is `None`
/// without an address.
fn reaches(members: &[Vec<String>]) -> Vec<Option<Reach>> {
    let networks: Vec<BTreeSet<IpAddr>> = members
        .iter()
        .map(|addresses| {
            addresses
                .iter()
                .filter_map(|address| ipv6_network(address))
                .collect()
        })
        .collect();

    members
        .iter()
        .map(|addresses| {
            addresses
                .iter()
                .map(|address| reach(address, &networks))
                .max()
        })
        .collect()
}

/// Returns from where `address` can be dialled. `networks` has the IPv6 networks of each member.
/// An address in a network that several members share counts only for that LAN.
fn reach(address: &str, networks: &[BTreeSet<IpAddr>]) -> Reach {
    if scope_of_text(address) <= AddressScope::Lan {
        return Reach::Lan;
    }
    let Some(network) = ipv6_network(address) else {
        return Reach::Outside;
    };

    let members = networks
        .iter()
        .filter(|of_member| of_member.contains(&network));
    if members.count() > 1 {
        Reach::Lan
    } else {
        Reach::Ipv6
    }
}

fn ipv6_network(address: &str) -> Option<IpAddr> {
    ip_of(&address.parse().ok()?)
        .filter(IpAddr::is_ipv6)
        .map(without_interface_id)
}

/// Counts the peers' networks outside this node's LAN. A network is a public IPv4 address, or an
/// IPv6 /64.
fn remote_networks(own_ips: &[IpAddr], peer_ips: &[IpAddr]) -> usize {
    let own: BTreeSet<IpAddr> = own_ips.iter().copied().map(without_interface_id).collect();
    let remote = peer_ips
        .iter()
        .copied()
        .filter(|ip| scope_of(*ip) > AddressScope::Lan)
        .map(without_interface_id);
    remote.collect::<BTreeSet<_>>().difference(&own).count()
}

/// Returns the only member with the widest reach beyond its LAN, if the others need a relay.
/// `online` has the widest reach of each member.
fn choose(online: &[(NodeId, Option<Reach>)], sees_several_networks: bool) -> Option<NodeId> {
    let is_needed = online.len() > 2
        && (sees_several_networks || online.iter().any(|(_, reach)| reach.is_none()));
    let widest = online
        .iter()
        .filter_map(|(_, reach)| *reach)
        .max()
        .filter(|reach| *reach > Reach::Lan)?;
    let mut relays = online.iter().filter(|(_, reach)| *reach == Some(widest));
    let (relay, _) = relays.next()?;
    (is_needed && relays.next().is_none()).then_some(*relay)
}

#[cfg(test)]
mod tests {
    use mesh30k_p2p::tcp_address;

    use super::*;

    const SERVER: &str = "203.0.113.9";

    fn ips(list: &str) -> Vec<IpAddr> {
        list.split_whitespace()
            .map(|ip| ip.parse().unwrap())
            .collect()
    }

    /// Each of `members` lists the IP addresses that one member has published.
    fn relay(members: [&str; 4], sees_several_networks: bool) -> Option<NodeId> {
        let published = |list: &str| {
            ips(list)
                .into_iter()
                .map(|ip| tcp_address(ip, 7430).to_string())
                .collect()
        };
        let addresses: [Vec<String>; 4] = members.map(published);
        let online: Vec<_> = (0..).map(NodeId).zip(reaches(&addresses)).collect();
        choose(&online, sees_several_networks)
    }

    #[test]
    fn members_that_only_their_lan_can_dial_do_not_replace_the_relay() {
        let lan = "192.168.1.5";
        assert_eq!(relay([SERVER, lan, lan, ""], false), Some(NodeId(0)));
        assert_eq!(relay([lan, lan, SERVER, lan], true), Some(NodeId(2)));
        assert_eq!(relay([SERVER, lan, lan, lan], false), None);
        assert_eq!(relay([SERVER, "203.0.113.10", lan, ""], true), None);
    }

    #[test]
    fn global_ipv6_addresses_of_a_lan_do_not_replace_the_relay() {
        let desktop = "2001:db8:1::5 192.168.1.5";
        let laptop = "2001:db8:1::6 2001:db8:1::abcd 192.168.1.6";
        let ipv6_server = "2001:db8:2::1 2001:db8:2::2";
        assert_eq!(relay([desktop, laptop, SERVER, ""], false), Some(NodeId(2)));
        assert_eq!(
            relay([desktop, "192.168.1.6", SERVER, ""], false),
            Some(NodeId(2))
        );
        assert_eq!(
            relay([desktop, laptop, ipv6_server, ""], false),
            Some(NodeId(2))
        );
        assert_eq!(relay([ipv6_server, "2001:db8:3::1", "", ""], true), None);
    }

    #[test]
    fn ipv6_neighbours_are_one_network() {
        let own = ips("2001:db8:1::5 192.168.1.5");
        assert_eq!(
            remote_networks(&own, &ips("2001:db8:1::6 2001:db8:1::7 192.168.1.8")),
            0
        );
        assert_eq!(
            remote_networks(&own, &ips("2001:db8:2::6 2001:db8:2::7 203.0.113.9")),
            2
        );
    }
}
