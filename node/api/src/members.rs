//! `GET /v1/members`: the members and open invitations of a private mesh.

use mesh30k_ledger::features::members::{InvitationRecord, Usage};
use mesh30k_ledger::types::{AccountId, Hash, MemberName, NodeId, Region, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Response of `GET /v1/members`. All lists are empty on a public network.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct MemberList {
    /// The members, in the order in which they joined.
    pub members: Vec<MemberRow>,
    /// The invitations that can still be used.
    pub invitations: Vec<InvitationRecord>,
    /// The other members that have not been seen to have this member list. They may still serve a
    /// removed machine.
    pub unconfirmed: Vec<NodeId>,
    /// A hash of the records that decide who is, or can become, a member. `None` on a public
    /// network.
    pub admission_digest: Option<Hash>,
}

/// A member of a private mesh: one machine and its account.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MemberRow {
    pub node: NodeId,
    pub name: MemberName,
    pub account: AccountId,
    /// The node's libp2p peer id.
    pub peer_id: String,
    /// The multiaddresses that the member has published. Empty if it is behind NAT.
    pub addresses: Vec<String>,
    /// Whether this is the node that answered the request.
    pub is_self: bool,
    /// Whether the answering node is connected to the member.
    pub is_online: bool,
    /// The version that the member announces. Absent without a connection to it.
    pub version: Option<String>,
    pub is_operator: bool,
    pub is_validator: bool,
    /// Whether the member will be removed as soon as another one has taken its validator seat.
    pub is_leaving: bool,
    /// Whether the member has no vote and no seat, and is removed after it leaves.
    pub is_temporary: bool,
    /// Whether other members can dial it.
    pub is_reachable: bool,
    /// Whether the mesh would stop if this member went offline now.
    pub must_stay: bool,
    /// Time at which it joined, in Unix milliseconds.
    pub joined: TimeMs,
    pub region: Region,
    /// Number of agents that it hosts.
    pub agents: usize,
    /// The work that it has run and requested since it joined. Its energy and emissions are
    /// estimated from fuel, tokens and hosts' reports of native jobs; uncertain by a factor of 1.5
    /// to 10.
    pub usage: Usage,
}

/// Describes the outage if too few validators are online to make blocks. The text has the form
/// `problem; advice`.
pub fn ledger_outage(members: &[MemberRow]) -> Option<String> {
    let (online, offline): (Vec<_>, Vec<_>) = members
        .iter()
        .filter(|member| member.is_validator)
        .partition(|member| member.is_online);
    let names: Vec<&str> = offline.iter().map(|member| member.name.as_str()).collect();
    let needed = match (online.len(), &names[..]) {
        (online, offline) if online > offline.len() || offline.is_empty() => return None,
        (0, [_, _, ..]) => format!("two of {}", names.join(", ")),
        _ => names.join(" or "),
    };

    // Only an operator can recover without `--force`. Prefer this machine, if it is one.
    let operators = members
        .iter()
        .filter(|member| member.is_operator && member.is_online);
    let command = match operators.max_by_key(|operator| operator.is_self) {
        Some(operator) if operator.is_self => "`mesh30k node recover`".to_owned(),
        Some(operator) => format!("`mesh30k node recover` on {}", operator.name),
        None => "`mesh30k node recover --force`".to_owned(),
    };

    Some(format!(
        "the ledger is paused until {needed} can be reached, but free tasks still run; start the \
         missing machines, or run {command} if they are permanently lost"
    ))
}
