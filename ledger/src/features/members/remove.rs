//! Removal of a member.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{InvitationRecord, MemberRecord, operators};
use crate::features::governance::{equal_votes, terms};
use crate::features::topology::{NodeRecord, index, leave};
use crate::finality::ValidatorSet;
use crate::rejection::{Done, Rejection};
use crate::state::{StateError, keyspace};
use crate::types::{MemberName, NodeId};
use crate::working::{Call, ExecError, WorkingState};

/// Removes a member from a private mesh, with its node and agents. An operator or the member itself
/// may send it.
///
/// The member at once loses its operator key, its roles, its open votes and the invitations whose
/// tokens it knows. A validator keeps its node until an epoch begins without it, because the ledger
/// needs its signatures until then.
///
/// A validator may also remove a temporary member. Its invitation stays valid, because other
/// machines share the token.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct RemoveMember {
    pub node: NodeId,
}

/// A member was removed.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("{name} (node {node}) {}", if *is_leaving { "leaves once it is no longer a validator" } else { "was removed" })]
pub struct MemberRemoved {
    pub node: NodeId,
    pub name: MemberName,
    /// Whether the member is a validator, whose removal completes in a later epoch.
    pub is_leaving: bool,
}

impl RemoveMember {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<MemberRemoved, ExecError> {
        let node = self.node;
        let sender = working.must_be_member(&call.account)?.node;
        let member: Option<MemberRecord> = working.read(&MemberRecord::key(node))?;

        // A member may leave, and a validator may evict a temporary member. Any other removal needs
        // an operator.
        let is_temporary = member.as_ref().is_some_and(|member| member.is_temporary);
        let is_eviction = is_temporary && working.chain.validators.get(sender).is_some();
        if sender != node && !is_eviction {
            working.must_be_operator(&call.account)?;
        }

        let mut member = member.ok_or(Rejection::UnknownNode(node))?;
        if member.is_leaving {
            return Err(Rejection::AlreadyDone(Done::MemberLeaving(node)).into());
        }

        let others: Vec<_> = working
            .members()?
            .into_iter()
            .filter(|other| other.node != node && !other.is_leaving)
            .collect();
        if others.is_empty() {
            return Err(Rejection::LastMember(node).into());
        }
        if !others.iter().any(|other| working.is_operator(other)) {
            return Err(Rejection::LastOperator(node).into());
        }

        // A validator stays a member until it has lost its seat.
        let is_leaving = is_seated(working, node)?;
        if is_leaving {
            revoke_rights(working, &member)?;
            member.is_leaving = true;
            working.write(MemberRecord::key(node), &member);
        } else {
            expel(working, node)?;
        }

        Ok(MemberRemoved {
            node,
            name: member.name,
            is_leaving,
        })
    }
}

/// Removes a member at once. The caller ensures that it is not a validator and that another
/// operator remains.
fn expel(working: &mut WorkingState<'_>, node: NodeId) -> Result<(), ExecError> {
    let member: MemberRecord = working
        .read(&MemberRecord::key(node))?
        .ok_or(Rejection::UnknownNode(node))?;

    // The removed node receives no more blocks. This record lets any member tell it that it was
    // removed.
    let record: NodeRecord = working.must_read(&NodeRecord::key(node))?;
    working.write(index::removed_transport(&record.transport_key), &node);
    leave::remove(working, node)?;
    working.remove(MemberRecord::key(node));

    if member.is_temporary {
        return retire_temporary(working, record);
    }
    if member.is_leaving {
        Ok(())
    } else {
        revoke_rights(working, &member)
    }
}

/// Removes a temporary member from its invitation's list, and keeps a reduced node record so that
/// its finished work can still be recorded.
fn retire_temporary(working: &mut WorkingState<'_>, node: NodeRecord) -> Result<(), ExecError> {
    if let Some(mut invitation) = working
        .invitations()?
        .into_iter()
        .find(|invitation| invitation.admitted.contains(&node.id))
    {
        invitation.admitted.retain(|other| *other != node.id);
        working.write(InvitationRecord::key(&invitation.key), &invitation);
    }
    let departed = NodeRecord {
        addresses: Vec::new(),
        agents: Vec::new(),
        sector: None,
        ..node
    };
    working.write(index::departed(departed.id), &departed);
    Ok(())
}

/// Completes the removal of the leaving members that are no longer validators. Runs in the first
/// block of an epoch.
pub(crate) fn complete_removals(working: &mut WorkingState<'_>) -> Result<(), ExecError> {
    for member in working.members()? {
        if member.is_leaving && !is_seated(working, member.node)? {
            expel(working, member.node)?;
        }
    }
    Ok(())
}

fn revoke_rights(working: &mut WorkingState<'_>, member: &MemberRecord) -> Result<(), ExecError> {
    for invitation in working.invitations()? {
        // Otherwise the member could join again with the token that it was given.
        let holds_token = invitation.uses_left > 0 && invitation.admitted.contains(&member.node);
        if holds_token || invitation.issuer == member.node {
            working.remove(InvitationRecord::key(&invitation.key));
        }
    }
    equal_votes::withdraw(working, member)?;
    terms::end_roles(working, member.account)?;
    operators::remove_operator(working, &member.account_key);
    Ok(())
}

/// Returns whether a node is in the current or the next validator set. The latter may have been
/// written by this block.
fn is_seated(working: &WorkingState<'_>, node: NodeId) -> Result<bool, StateError> {
    let next: Option<ValidatorSet> = working.read(keyspace::NEXT_VALIDATORS)?;
    Ok(working.chain.validators.get(node).is_some()
        || next.is_some_and(|next| next.get(node).is_some()))
}
