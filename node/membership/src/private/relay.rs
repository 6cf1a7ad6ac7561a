//! Finds the only member that can connect the networks of a mesh.
//!
//! A member counts as reachable even if only its own LAN can dial it, so a mesh with several reachable members may
//! still depend on one of them.

use std::collections::BTreeSet;

use mesh30k_api::status::AddressScope;
use mesh30k_ledger::types::NodeId;
use mesh30k_membership_core::seating::Candidate;
use mesh30k_p2p::{Control, PeerInfo, ip_of};
use mesh30k_runtime::roster::Roster;

use crate::reachability::{scope_of_address, scope_of_text};

/// Returns the only online member that can be dialled from outside its LAN, if this node sees that the others need it.
#[must_use]
pub fn only_relay(members: &[Candidate], roster: &Roster, control: &Control) -> Option<NodeId> {
    let widest_scope = |member: &Candidate| {
        let node = roster.nodes.get(&member.node).filter(|_| member.is_reachable)?;
        node.record.addresses.iter().map(|address| scope_of_text(address)).max()
    };
    let online: Vec<_> = members.iter().filter(|it| it.is_online).map(|it| (it.node, widest_scope(it))).collect();
    let peers = control.peers();
    let remote = peers.iter().filter(|peer| scope_of_address(&peer.address) > AddressScope::Lan);
    let remote_ips: BTreeSet<_> = remote.filter_map(|peer| ip_of(&peer.address)).collect();
    choose(&online, remote_ips.len() > 1 || peers.iter().any(PeerInfo::is_relayed))
}

/// `online` has the widest scope from which each member can be dialled.
fn choose(online: &[(NodeId, Option<AddressScope>)], sees_several_networks: bool) -> Option<NodeId> {
    let is_needed = online.len() > 2 && (sees_several_networks || online.iter().any(|(_, scope)| scope.is_none()));
    let mut relays = online.iter().filter(|(_, scope)| *scope > Some(AddressScope::Lan));
    let (relay, _) = relays.next()?;
    (is_needed && relays.next().is_none()).then_some(*relay)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_that_only_their_lan_can_dial_do_not_replace_the_relay() {
        let server = Some(AddressScope::Internet);
        let lan = Some(AddressScope::Lan);
        let cases = [
            ([server, lan, lan, None], false, Some(NodeId(0))),
            ([lan, lan, server, lan], true, Some(NodeId(2))),
            ([server, lan, lan, lan], false, None),
            ([server, server, lan, None], true, None),
        ];
        for (scopes, sees_several_networks, relay) in cases {
            let online: Vec<_> = (0..).map(NodeId).zip(scopes).collect();
            assert_eq!(choose(&online, sees_several_networks), relay, "{scopes:?}");
        }
    }
}
