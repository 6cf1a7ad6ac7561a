//! Validator changes in a private mesh, which need no vote.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::MemberRecord;
use crate::features::validators::seats;
use crate::finality::{Validator, ValidatorSet};
use crate::rejection::{Done, Missing, Rejection};
use crate::state::keyspace;
use crate::types::{Epoch, NodeId};
use crate::working::{Call, ExecError, WorkingState};

/// Number of validators in a private mesh with at least this many members. A smaller mesh has one validator.
pub const PRIVATE_VALIDATORS: usize = 3;

/// Chooses the next validators of a private mesh. A current validator sends it. The following block ends the epoch.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct SeatValidators {
    /// One or [`PRIVATE_VALIDATORS`] members that are neither leaving nor temporary, in ascending order.
    pub validators: Vec<NodeId>,
}

/// The next validators were chosen.
#[derive(Debug, Clone, PartialEq, Eq, Error, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
#[error("the validators of epoch {epoch} are chosen")]
pub struct ValidatorsSeated {
    /// The epoch in which they take over.
    pub epoch: Epoch,
}

impl SeatValidators {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<ValidatorsSeated, ExecError> {
        let sender = working.must_be_member(&call.account)?;
        if working.chain.validators.get(sender.node).is_none() {
            return Err(Rejection::Unknown(Missing::ValidatorAccount(call.account)).into());
        }
        if ![1, PRIVATE_VALIDATORS].contains(&self.validators.len()) || !self.validators.is_sorted_by(|a, b| a < b) {
            return Err(Rejection::BadSeating { found: self.validators.len() as u64 }.into());
        }
        let mut next = ValidatorSet::default();
        for &node in &self.validators {
            let member: MemberRecord = working.read(&MemberRecord::key(node))?.ok_or(Rejection::UnknownNode(node))?;
            if member.is_leaving {
                return Err(Rejection::AlreadyDone(Done::MemberLeaving(node)).into());
            }
            if member.is_temporary {
                return Err(Rejection::TemporaryMember(node).into());
            }
            next.0.push(Validator { node, key: member.validator_key, account: member.account });
        }
        if seats::is_changing(working)? {
            return Err(Rejection::AlreadyDone(Done::ValidatorsChanging).into());
        }
        if next == working.chain.validators {
            return Err(Rejection::AlreadyDone(Done::ValidatorsSeated).into());
        }
        working.write(keyspace::NEXT_VALIDATORS.to_vec(), &next);
        Ok(ValidatorsSeated { epoch: working.chain.epoch.next() })
    }
}
