//! Changes to the operator keys of a private mesh.
//!
//! A block caches the operator keys, and a rollback does not restore that cache. An operation must therefore call these
//! functions last, when it can no longer be rejected.

use super::MemberRecord;
use crate::key_policy::KeyPolicy;
use crate::keys::PublicKey;
use crate::operators::MAX_OPERATORS;
use crate::rejection::{Done, Field, Limit, Rejection, within};
use crate::state::keyspace;
use crate::types::AccountId;
use crate::working::{ExecError, WorkingState};

/// Makes `key` an operator key, unless it already is one.
pub(crate) fn add_operator(working: &mut WorkingState<'_>, key: PublicKey) -> Result<(), ExecError> {
    let keys = &mut working.chain.operators.keys;
    if keys.contains(&key) {
        return Ok(());
    }
    if keys.len() >= MAX_OPERATORS {
        let (found, max) = (keys.len() as u64, MAX_OPERATORS as u64);
        return Err(Rejection::TooMany { what: Limit::Operators, found, max }.into());
    }
    keys.push(key);
    store(working);
    Ok(())
}

pub(super) fn remove_operator(working: &mut WorkingState<'_>, key: &PublicKey) {
    if working.chain.operators.keys.contains(key) {
        working.chain.operators.keys.retain(|other| other != key);
        store(working);
    }
}

/// Replaces a member's key when its account's key is rotated. An operator remains an operator, with the new key.
pub(crate) fn rotate_key(
    working: &mut WorkingState<'_>,
    account: &AccountId,
    policy: &KeyPolicy,
) -> Result<(), ExecError> {
    within(Field::Keys, policy.keys.len() as u64, 1, 1)?;
    let Some(&key) = policy.keys.first() else { return Ok(()) };
    if working.members()?.iter().any(|other| other.account_key == key) {
        return Err(Rejection::AlreadyDone(Done::KeysInUse).into());
    }
    let member = working.must_be_member(account)?;
    working.write(MemberRecord::key(member.node), &MemberRecord { account_key: key, ..member.clone() });
    if working.is_operator(&member) {
        remove_operator(working, &member.account_key);
        add_operator(working, key)?;
    }
    Ok(())
}

fn store(working: &mut WorkingState<'_>) {
    let operators = working.chain.operators.clone();
    working.write(keyspace::OPERATORS.to_vec(), &operators);
}
