//! Ending an escrow before its deadline.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::own::own_open_escrow;
use super::{ClaimRecord, Escrow};
use crate::features::auction::AuctionRecord;
use crate::features::market::OrderRecord;
use crate::parameters::Parameter;
use crate::records::Due;
use crate::rejection::Rejection;
use crate::types::{EscrowId, TimeMs};
use crate::working::{Call, Stop, Working};

/// The opener wants no more of a task done. What is not paid comes back with the next block; where a host could still claim a part, it first
/// has as long to do so as the opener would have to dispute it. Orders and auctions bind both sides until their deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct EscrowCancel {
    pub escrow: EscrowId,
}

/// An escrow ends early.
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
#[error("escrow {escrow} cancelled, what is not paid comes back at {ends}")]
pub struct EscrowCancelled {
    pub escrow: EscrowId,
    /// Its deadline now.
    pub ends: TimeMs,
}

impl EscrowCancel {
    pub(crate) fn apply(&self, working: &mut Working<'_>, call: &Call<'_>) -> Result<EscrowCancelled, Stop> {
        let id = self.escrow;
        let mut escrow = own_open_escrow(working, call, &id)?;
        let promised = [OrderRecord::key(&id), AuctionRecord::key(&id)];
        for key in promised {
            if working.get(&key)?.is_some() {
                return Err(Rejection::AlreadyDone("this task was promised to a seller".into()).into());
            }
        }
        if !working.scan(&ClaimRecord::keys_of(&id), 1)?.is_empty() {
            return Err(Rejection::AlreadyDone("a part of this task was claimed".into()).into());
        }
        let frozen_ms = working.globals().frozen_ms_at(working.now);
        let deadline = escrow.effective_deadline(frozen_ms);
        let challenge_ms = working.parameter(Parameter::ChallengeMs);
        // A claim is taken as long as it can be disputed and ruled on before the deadline.
        let ruled = working.now.plus_ms(challenge_ms).plus_ms(working.parameter(Parameter::RulingMs));
        let ends = if ruled > deadline { working.now } else { ruled.plus_ms(challenge_ms).min(deadline) };
        // Its clock begins anew.
        (escrow.release_deadline, escrow.frozen_ms_at_open) = (ends, frozen_ms);
        working.write(Escrow::key(&id), &escrow);
        working.schedule(ends, &Due::EscrowDeadline(id));
        Ok(EscrowCancelled { escrow: id, ends })
    }
}
