//! Validator changes in a private mesh, which need no vote.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::MemberRecord;
use crate::codec::encode;
use crate::features::validators::seats;
use crate::finality::{Validator, ValidatorSet};
use crate::keys::{SecretKey, verify};
use crate::rejection::{Done, Missing, Rejection};
use crate::signing::{ChainContext, Domain, KeyedSignature, signing_hash};
use crate::state::{StateError, keyspace};
use crate::types::{Epoch, Hash, NodeId};
use crate::working::{Call, ExecError, WorkingState};

/// Number of validators in a private mesh with at least this many members. A smaller mesh has one
/// validator.
pub const PRIVATE_VALIDATORS: usize = 3;

/// Chooses the next validators of a private mesh. A current validator sends it. The following block
/// ends the epoch.
///
/// A single validator can certify any state, so a plain member may give that seat only to an
/// operator.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct SeatValidators {
    /// One or [`PRIVATE_VALIDATORS`] members that are neither leaving nor temporary, in ascending
    /// order.
    pub validators: Vec<NodeId>,
    /// The signature of another validator's account key. Needed unless the sender is an operator or
    /// the only validator.
    pub approval: Option<KeyedSignature>,
}

/// The next validators were chosen.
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
#[error("the validators of epoch {epoch} are chosen")]
pub struct ValidatorsSeated {
    /// The epoch in which they take over.
    pub epoch: Epoch,
}

impl SeatValidators {
    /// Approves `validators` as the successors of the validators of `epoch`.
    pub fn approve(
        context: &ChainContext,
        epoch: Epoch,
        validators: &[NodeId],
        key: &SecretKey,
    ) -> KeyedSignature {
        let signature = key.sign(approval_hash(context, epoch, validators).as_bytes());
        KeyedSignature {
            key: key.public(),
            signature,
        }
    }

    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<ValidatorsSeated, ExecError> {
        let sender = working.must_be_member(&call.account)?;
        if working.chain.validators.get(sender.node).is_none() {
            return Err(Rejection::Unknown(Missing::ValidatorAccount(call.account)).into());
        }
        if ![1, PRIVATE_VALIDATORS].contains(&self.validators.len())
            || !self.validators.is_sorted_by(|a, b| a < b)
        {
            return Err(Rejection::BadSeating {
                found: self.validators.len() as u64,
            }
            .into());
        }

        let is_by_operator = working.is_operator(&sender);
        let mut next = ValidatorSet::default();
        for &node in &self.validators {
            let member: MemberRecord = working
                .read(&MemberRecord::key(node))?
                .ok_or(Rejection::UnknownNode(node))?;
            if member.is_leaving {
                return Err(Rejection::AlreadyDone(Done::MemberLeaving(node)).into());
            }
            if member.is_temporary {
                return Err(Rejection::TemporaryMember(node).into());
            }
            if self.validators.len() == 1 && !is_by_operator && !working.is_operator(&member) {
                return Err(Rejection::NotOperator(sender.node).into());
            }
            next.0.push(Validator {
                node,
                key: member.validator_key,
                account: member.account,
            });
        }

        if seats::is_changing(working)? {
            return Err(Rejection::AlreadyDone(Done::ValidatorsChanging).into());
        }
        if next == working.chain.validators {
            return Err(Rejection::AlreadyDone(Done::ValidatorsSeated).into());
        }
        if !is_by_operator
            && working.chain.validators.len() > 1
            && !self.is_approved(working, sender.node)?
        {
            return Err(Rejection::NotOperator(sender.node).into());
        }

        working.write(keyspace::NEXT_VALIDATORS.to_vec(), &next);
        Ok(ValidatorsSeated {
            epoch: working.chain.epoch.next(),
        })
    }

    fn is_approved(&self, working: &WorkingState<'_>, sender: NodeId) -> Result<bool, StateError> {
        let Some(KeyedSignature { key, signature }) = &self.approval else {
            return Ok(false);
        };
        let chain = &working.chain;
        let signer = working
            .members()?
            .into_iter()
            .find(|member| member.account_key == *key);
        let is_other_validator = signer.is_some_and(|member| {
            member.node != sender && chain.validators.get(member.node).is_some()
        });
        let message = approval_hash(&chain.context, chain.epoch, &self.validators);
        Ok(is_other_validator && verify(key, message.as_bytes(), signature))
    }
}

fn approval_hash(context: &ChainContext, epoch: Epoch, validators: &[NodeId]) -> Hash {
    signing_hash(
        Domain::Seating,
        context,
        &encode(&(epoch, validators.to_vec())),
    )
}
