//! Cancelling an escrow before its deadline.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::close::refund;
use super::own::managed_open_escrow;
use crate::features::auction::AuctionRecord;
use crate::features::market::OrderRecord;
use crate::rejection::{Done, Rejection};
use crate::types::{EscrowId, Uftns};
use crate::working::{Call, ExecError, WorkingState};

/// Closes an escrow and refunds its unpaid funds immediately. The sender must be the escrow's opener or manager.
/// Escrows of market orders and auctions cannot be cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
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
    thiserror::Error,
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
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<EscrowCancelled, ExecError> {
        let id = self.escrow;
        let escrow = managed_open_escrow(working, call, &id)?;
        let promised = [OrderRecord::key(&id), AuctionRecord::key(&id)];
        for key in promised {
            if working.get(&key)?.is_some() {
                return Err(Rejection::AlreadyDone(Done::TaskAssigned).into());
            }
        }
        Ok(EscrowCancelled { escrow: id, refunded: refund(working, &id, escrow)? })
    }
}
