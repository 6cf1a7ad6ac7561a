//! A hash of the records that decide who is, or can become, an operator of a private mesh.
//!
//! An invitation token carries it, so that a new member can check a snapshot while no operator is online. The hash
//! stays the same when plain members join or leave.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::features::members::{InvitationRecord, InvitedRole, MemberRecord};
use mesh30k_ledger::features::topology::NodeRecord;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{Hash, NodeId};

// Key prefixes of the ledger. Its list queries stop at a limit, behind which a forged state could hide a record.
const MEMBERS: &[u8] = b"tm";
const NODES: &[u8] = b"tn";
const NODE_OF_ACCOUNT: &[u8] = b"to";
const INVITATIONS: &[u8] = b"gi";
const PROPOSALS: &[u8] = b"gp";
const UNSETTLED_PROPOSALS: &[u8] = b"gu";

/// Hashes the operators with their accounts and machines, the unused admin invitations and the proposals.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn operator_digest(state: &dyn StateRead) -> Result<Hash, StateError> {
    let operators = query::operators(state)?;
    let has_operator_key = |member: &MemberRecord| operators.keys.contains(&member.account_key);
    let is_operator = |node: NodeId| query::member(state, node).map(|it| it.as_ref().is_some_and(has_operator_key));
    let mut parts = vec![encode(&query::network_kind(state)?), encode(&operators)];
    for (key, member) in records::<MemberRecord>(state, MEMBERS)? {
        if has_operator_key(&member) {
            // An account stores its keys only from its first transaction on. Until then, its id is their hash.
            let policy = query::account(state, &member.account)?.and_then(|account| account.policy);
            let keys = policy.map_or(member.account, |policy| policy.account());
            parts.push(encode(&(key, member.node, member.name, member.account, member.account_key, keys)));
        }
    }
    for (key, node) in records::<NodeRecord>(state, NODES)? {
        if is_operator(node.id)? {
            parts.push(encode(&(key, node.id, node.account, node.transport_key)));
        }
    }
    for (key, node) in records::<NodeId>(state, NODE_OF_ACCOUNT)? {
        if is_operator(node)? {
            parts.push(encode(&(key, node)));
        }
    }
    for (key, invitation) in records::<InvitationRecord>(state, INVITATIONS)? {
        if invitation.role == InvitedRole::Operator && invitation.uses_left > 0 {
            parts.push(encode(&(key, invitation)));
        }
    }
    for prefix in [PROPOSALS, UNSETTLED_PROPOSALS] {
        parts.push(encode(&state.scan(prefix, &[], usize::MAX)?));
    }
    Ok(Hash::of(&encode(&parts)))
}

fn records<T>(state: &dyn StateRead, prefix: &[u8]) -> Result<Vec<(Vec<u8>, T)>, StateError>
where
    T: BorshDeserialize + BorshSerialize,
{
    let mut records = Vec::new();
    for (key, value) in state.scan(prefix, &[], usize::MAX)? {
        let record = decode(&value, value.len())
            .map_err(|error| StateError::Corrupt { key: format!("{key:02x?}"), reason: error.to_string() })?;
        records.push((key, record));
    }
    Ok(records)
}
