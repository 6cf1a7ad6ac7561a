//! Changes to the operator keys of a private mesh.
//!
//! A block caches the operator keys, and a rollback does not restore that cache. An operation must
//! therefore call these functions last, when it can no longer be rejected.

use super::{InvitationRecord, InvitedRole};
use crate::keys::PublicKey;
use crate::operators::MAX_OPERATORS;
use crate::rejection::{Limit, Missing, Rejection};
use crate::state::{StateError, keyspace};
use crate::types::NodeId;
use crate::working::{ExecError, WorkingState};

/// Makes `key` an operator key, unless it already is one.
pub(crate) fn add_operator(
    working: &mut WorkingState<'_>,
    key: PublicKey,
) -> Result<(), ExecError> {
    let keys = &mut working.chain.operators.keys;
    if keys.contains(&key) {
        return Ok(());
    }
    if keys.len() >= MAX_OPERATORS {
        let found = keys.len() as u64;
        let max = MAX_OPERATORS as u64;
        return Err(Rejection::TooMany {
            what: Limit::Operators,
            found,
            max,
        }
        .into());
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

/// Rejects a key that is not the account key of a member, or whose member is leaving or temporary.
pub(crate) fn check_operator_keys(
    working: &WorkingState<'_>,
    keys: &[PublicKey],
) -> Result<(), ExecError> {
    let members = working.members()?;
    if let Some(member) = members
        .iter()
        .find(|member| member.is_temporary && keys.contains(&member.account_key))
    {
        return Err(Rejection::TemporaryMember(member.node).into());
    }

    let is_member = |key: &PublicKey| {
        members
            .iter()
            .any(|member| member.account_key == *key && !member.is_leaving)
    };
    if let Some(unknown) = keys.iter().find(|key| !is_member(key)) {
        return Err(Rejection::Unknown(Missing::MemberKey(*unknown)).into());
    }
    Ok(())
}

/// Revokes the invitations of members whose key is not in `keys`: those that they created, and any
/// operator invitation with uses left that they joined with. Otherwise a replaced operator could
/// join again as an operator.
pub(crate) fn revoke_invitations_except(
    working: &mut WorkingState<'_>,
    keys: &[PublicKey],
) -> Result<(), StateError> {
    let members = working.members()?;
    let is_operator = |node: &NodeId| {
        members
            .iter()
            .any(|member| member.node == *node && keys.contains(&member.account_key))
    };

    for invitation in working.invitations()? {
        let admits_operators = invitation.role == InvitedRole::Operator && invitation.uses_left > 0;
        if !is_operator(&invitation.issuer)
            || (admits_operators && !invitation.admitted.iter().all(is_operator))
        {
            working.remove(InvitationRecord::key(&invitation.key));
        }
    }
    Ok(())
}

fn store(working: &mut WorkingState<'_>) {
    let operators = working.chain.operators.clone();
    working.write(keyspace::OPERATORS.to_vec(), &operators);
}
