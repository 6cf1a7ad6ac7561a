//! Cancelling an escrow before its deadline.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::own::own_open_escrow;
use super::{ClaimRecord, Escrow};
use crate::features::auction::AuctionRecord;
use crate::features::market::OrderRecord;
use crate::parameters::Parameter;
use crate::records::Due;
use crate::rejection::{Done, Rejection};
use crate::types::{EscrowId, TimeMs};
use crate::working::{Call, ExecError, WorkingState};

/// Cancels the rest of a task. The sender must be the escrow's opener. The next block refunds the unpaid amount. If a
/// host could still claim payment for a part, the refund is delayed to give the host one challenge period to do so.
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
#[error("escrow {escrow} cancelled, unpaid funds are refunded at {ends}")]
pub struct EscrowCancelled {
    pub escrow: EscrowId,
    /// The new deadline.
    pub ends: TimeMs,
}

impl EscrowCancel {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<EscrowCancelled, ExecError> {
        let id = self.escrow;
        let mut escrow = own_open_escrow(working, call, &id)?;
        let promised = [OrderRecord::key(&id), AuctionRecord::key(&id)];
        for key in promised {
            if working.get(&key)?.is_some() {
                return Err(Rejection::AlreadyDone(Done::TaskAssigned).into());
            }
        }
        if !working.scan(&ClaimRecord::keys_of(&id), 1)?.is_empty() {
            return Err(Rejection::AlreadyDone(Done::TaskClaimed).into());
        }
        let frozen_ms = working.globals().frozen_ms_at(working.now);
        let deadline = escrow.effective_deadline(frozen_ms);
        let challenge_ms = working.parameter(Parameter::ChallengeMs);
        // A claim is accepted only while there is time for a dispute and a ruling before the deadline.
        let ruled = working.now.plus_ms(challenge_ms).plus_ms(working.parameter(Parameter::RulingMs));
        let ends = if ruled > deadline { working.now } else { ruled.plus_ms(challenge_ms).min(deadline) };
        // Earlier global freezes must not extend the new deadline, so count freeze time from now.
        (escrow.release_deadline, escrow.frozen_ms_at_open) = (ends, frozen_ms);
        working.write(Escrow::key(&id), &escrow);
        working.schedule(ends, &Due::EscrowDeadline(id));
        Ok(EscrowCancelled { escrow: id, ends })
    }
}
