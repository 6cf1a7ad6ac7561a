//! Cancelling an escrow before its deadline.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::EscrowStatus;
use super::close::close;
use super::own::managed_open_escrow;
use crate::types::{EscrowId, Uftns};
use crate::working::{Call, ExecError, WorkingState};

/// Closes an escrow and refunds its unpaid funds immediately. The sender must be the escrow's
/// opener or manager.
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
pub struct EscrowCancel {
    pub escrow: EscrowId,
}

/// An escrow was cancelled.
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
#[error("escrow {escrow} cancelled, {refunded} refunded")]
pub struct EscrowCancelled {
    pub escrow: EscrowId,
    /// The amount returned to the opener.
    pub refunded: Uftns,
}

impl EscrowCancel {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<EscrowCancelled, ExecError> {
        let id = self.escrow;
        let escrow = managed_open_escrow(working, call, &id)?;
        Ok(EscrowCancelled {
            escrow: id,
            refunded: close(working, &id, escrow, EscrowStatus::Refunded)?,
        })
    }
}
