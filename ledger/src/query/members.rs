//! Queries about the members of a private mesh.

use super::{Answer, LIST_MAX, State, list};
use crate::codec::encode;
use crate::features::governance::Proposal;
use crate::features::members::{
    InvitationRecord, MAX_INVITATIONS, MAX_MEMBERS, MemberRecord, Usage,
};
use crate::features::topology::{NodeRecord, index};
use crate::state::{decode_record, keyspace, read};
use crate::types::{AccountId, Hash, NetworkKind, NodeId};

/// Returns whether the network is public or a private mesh.
pub fn network_kind(state: State<'_>) -> Answer<NetworkKind> {
    Ok(read(state, keyspace::KIND)?.unwrap_or_default())
}

/// Returns whether one party runs all validators: the operators of a private mesh, or the owner of
/// a public network's only validator. Nobody then needs protection from a validator, so the ledger
/// has to tolerate only crashes.
pub fn one_party_runs_validators(state: State<'_>) -> Answer<bool> {
    Ok(network_kind(state)?.is_membership_closed() || super::validator_set(state)?.len() == 1)
}

/// Returns all members, ordered by node id. A public network has none.
pub fn members(state: State<'_>) -> Answer<Vec<MemberRecord>> {
    list(state, MemberRecord::PREFIX, &[], MAX_MEMBERS)
}

/// Looks up a member.
pub fn member(state: State<'_>, node: NodeId) -> Answer<Option<MemberRecord>> {
    read(state, &MemberRecord::key(node))
}

/// Returns the transport keys of the permanent members that were removed or are leaving.
pub fn removed_members(state: State<'_>) -> Answer<Vec<Vec<u8>>> {
    let mut removed = Vec::new();
    for (key, value) in state.scan(index::REMOVED_TRANSPORT, &[], LIST_MAX)? {
        let temporary: Option<NodeRecord> =
            read(state, &index::departed(decode_record(&key, &value)?))?;
        if temporary.is_none() {
            removed.extend(
                key.strip_prefix(index::REMOVED_TRANSPORT)
                    .map(<[u8]>::to_vec),
            );
        }
    }

    for member in members(state)?
        .into_iter()
        .filter(|member| member.is_leaving)
    {
        removed.extend(super::node(state, member.node)?.map(|node| node.transport_key));
    }
    Ok(removed)
}

/// Returns a hash of the records that decide who is, or can become, a member or an operator.
pub fn membership_digest(state: State<'_>) -> Answer<Hash> {
    let mut parts = vec![
        encode(&network_kind(state)?),
        encode(&super::operators(state)?),
    ];
    for prefix in [
        MemberRecord::PREFIX,
        InvitationRecord::PREFIX,
        Proposal::PREFIX,
        Proposal::UNSETTLED,
        index::NODE_OF_ACCOUNT,
        index::NODE_OF_TRANSPORT,
        index::REMOVED_TRANSPORT,
    ] {
        parts.push(encode(&state.scan(prefix, &[], LIST_MAX)?));
    }

    for (key, value) in state.scan(NodeRecord::PREFIX, &[], LIST_MAX)? {
        let node: NodeRecord = decode_record(&key, &value)?;
        // An account stores its keys only from its first transaction on. Until then, its id is
        // their hash.
        let policy = super::account(state, &node.account)?.and_then(|account| account.policy);
        let keys = policy.map_or(node.account, |policy| policy.account());
        parts.push(encode(&(
            key,
            node.id,
            node.account,
            node.transport_key,
            keys,
        )));
    }
    Ok(Hash::of(&encode(&parts)))
}

/// Returns the work that a member has hosted and requested. It is zero on a public network.
pub fn usage(state: State<'_>, account: &AccountId) -> Answer<Usage> {
    Ok(read(state, &Usage::key(account))?.unwrap_or_default())
}

/// Returns all stored invitations, ordered by key. Includes those that have expired or are used up.
pub fn invitations(state: State<'_>) -> Answer<Vec<InvitationRecord>> {
    list(state, InvitationRecord::PREFIX, &[], MAX_INVITATIONS)
}
