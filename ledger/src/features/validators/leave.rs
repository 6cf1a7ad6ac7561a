//! A validator's request to leave, which needs no vote.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::seats;
use crate::rejection::{Missing, Rejection};
use crate::types::NodeId;
use crate::working::{Call, ExecError, WorkingState};

/// Gives up the sender's validator seat, or its approval as a candidate. A validator keeps its seat
/// until a readiness check shows that the chain can go on without it.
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
pub struct GiveUpSeat {}

/// A validator or a candidate asked to leave.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("node {node} gives up its validator seat")]
pub struct SeatGivenUp {
    pub node: NodeId,
}

impl GiveUpSeat {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<SeatGivenUp, ExecError> {
        if working.kind().is_membership_closed() {
            return Err(Rejection::ValidatorsAutomatic.into());
        }
        let node = seats::held_by(working, &call.account)?;
        let node = node.ok_or(Rejection::Unknown(Missing::ValidatorAccount(call.account)))?;
        let mut pending = seats::pending(working)?;
        pending.dismiss(node, &seats::upcoming(working)?)?;
        seats::request(working, pending)?;
        Ok(SeatGivenUp { node })
    }
}
