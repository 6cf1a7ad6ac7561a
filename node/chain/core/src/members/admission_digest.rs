//! A hash of the records that decide who is, or can become, a member or an operator of a private
//! mesh.
//!
//! An invitation token carries the hash, so that a new member can check a snapshot while no
//! operator is online. The new member first undoes its own admission in a copy of the state. The
//! hash stays the same when a temporary member joins and leaves again.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::features::members::{InvitationRecord, InvitedRole, MemberRecord};
use mesh30k_ledger::features::topology::NodeRecord;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{ChangeSet, MemoryState, StateError, StateRead};
use mesh30k_ledger::types::{AccountId, Hash};

// Key prefixes of the ledger state. This module scans them directly, because the ledger's list
// queries have a result limit, and a forged state could hide a record beyond it.
const MEMBERS: &[u8] = b"tm";
const NODES: &[u8] = b"tn";
const NODE_OF_ACCOUNT: &[u8] = b"to";
const NODE_OF_TRANSPORT: &[u8] = b"tx";
const INVITATIONS: &[u8] = b"gi";
const PROPOSALS: &[u8] = b"gp";
const UNSETTLED_PROPOSALS: &[u8] = b"gu";

/// Hashes the operators, the members with their accounts and machines, the unused invitations and
/// the proposals.
pub fn admission_digest(state: &dyn StateRead) -> Result<Hash, StateError> {
    let mut parts = vec![
        encode(&query::network_kind(state)?),
        encode(&query::operators(state)?),
    ];
    for (key, member) in records::<MemberRecord>(state, MEMBERS)? {
        let keys = hash_of_keys(state, member.account)?;
        let status = (member.is_leaving, member.is_temporary);
        parts.push(encode(&(
            key,
            member.node,
            member.name,
            member.account,
            member.account_key,
            keys,
            status,
        )));
    }

    for (key, node) in records::<NodeRecord>(state, NODES)? {
        parts.push(encode(&(key, node.id, node.account, node.transport_key)));
    }

    for (key, mut invitation) in records::<InvitationRecord>(state, INVITATIONS)? {
        if invitation.role == InvitedRole::Temporary {
            invitation.uses_left = invitation.uses_left.min(1);
        }
        if invitation.uses_left > 0 {
            parts.push(encode(&(key, invitation)));
        }
    }

    for prefix in [
        NODE_OF_ACCOUNT,
        NODE_OF_TRANSPORT,
        PROPOSALS,
        UNSETTLED_PROPOSALS,
    ] {
        parts.push(encode(&state.scan(prefix, &[], usize::MAX)?));
    }

    Ok(Hash::of(&encode(&parts)))
}

/// Reverts what the admission of `account` has changed in the [`admission_digest()`]. Does nothing
/// if that member has another account key, or a transport key that `is_own_transport` rejects.
pub fn undo_admission(
    state: &mut MemoryState,
    account: AccountId,
    is_own_transport: impl Fn(&[u8]) -> bool,
) -> Result<(), StateError> {
    let offered: &MemoryState = state;
    let Some(id) = query::node_of_account(offered, &account)? else {
        return Ok(());
    };
    let Some(member) = query::member(offered, id)? else {
        return Ok(());
    };
    let Some(node) = query::node(offered, id)? else {
        return Ok(());
    };

    let account_of_key = KeyPolicy::single(member.account_key).account();
    let accounts = [
        member.account,
        node.account,
        account_of_key,
        hash_of_keys(offered, account)?,
    ];
    if accounts != [account; 4]
        || [member.node, node.id] != [id; 2]
        || !is_own_transport(&node.transport_key)
    {
        return Ok(());
    }

    let id_bytes = id.0.to_be_bytes();
    let own_keys = [
        [MEMBERS, id_bytes.as_slice()].concat(),
        [NODES, id_bytes.as_slice()].concat(),
        [NODE_OF_ACCOUNT, account.0.as_slice()].concat(),
        [NODE_OF_TRANSPORT, node.transport_key.as_slice()].concat(),
    ];
    let mut changes: ChangeSet = own_keys.into_iter().map(|key| (key, None)).collect();

    for (key, mut invitation) in records::<InvitationRecord>(offered, INVITATIONS)? {
        if invitation.admitted.contains(&id) {
            invitation.admitted.retain(|other| *other != id);
            invitation.uses_left = invitation.uses_left.saturating_add(1);
            changes.insert(key, Some(encode(&invitation)));
        }
    }

    state.apply(changes);
    Ok(())
}

/// Returns the hash of the account's key policy. An account stores its policy only from its first
/// transaction on. Until then, the account id is that hash.
fn hash_of_keys(state: &dyn StateRead, account: AccountId) -> Result<AccountId, StateError> {
    let policy = query::account(state, &account)?.and_then(|record| record.policy);
    Ok(policy.map_or(account, |policy| policy.account()))
}

fn records<T>(state: &dyn StateRead, prefix: &[u8]) -> Result<Vec<(Vec<u8>, T)>, StateError>
where
    T: BorshDeserialize + BorshSerialize,
{
    let mut records = Vec::new();
    for (key, value) in state.scan(prefix, &[], usize::MAX)? {
        let record = decode(&value, value.len()).map_err(|error| StateError::Corrupt {
            key: format!("{key:02x?}"),
            reason: error.to_string(),
        })?;
        records.push((key, record));
    }
    Ok(records)
}
