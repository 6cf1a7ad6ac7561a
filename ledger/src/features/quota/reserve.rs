//! Quota set aside for a task.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::features::escrow::own::own_open_escrow;
use crate::features::quota;
use crate::features::quota::QuotaDraw;
use crate::rejection::{Done, Limit, Rejection};
use crate::types::EscrowId;
use crate::working::{Call, ExecError, WorkingState};

/// Tasks one account has quota of one capability set aside for, at most.
pub const MAX_RESERVED: usize = 16;

/// Reserves quota for a task, so that the reserved units cost at most the voted price. Replaces the task's previous
/// reservation. Unused units are released when the task ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct ReserveQuota {
    pub escrow: EscrowId,
    /// Units to reserve. Zero releases the reservation.
    pub units: u64,
}

/// Quota was reserved for a task.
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
#[error("{units} units of quota set aside for escrow {escrow}, {free} still free")]
pub struct QuotaReserved {
    pub escrow: EscrowId,
    /// Units now reserved for the task.
    pub units: u64,
    /// The account's remaining free units.
    pub free: u64,
}

impl ReserveQuota {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<QuotaReserved, ExecError> {
        let escrow = own_open_escrow(working, call, &self.escrow)?;
        if working.get(&QuotaDraw::key(&self.escrow))?.is_some() {
            return Err(Rejection::AlreadyDone(Done::QuotaDrawn).into());
        }
        let mut record = quota::quota(working, &call.account, escrow.capability)?;
        let before = record.reserved.remove(&self.escrow).unwrap_or(0);
        if self.units > 0 && record.reserved.len() >= MAX_RESERVED {
            let (what, max) = (Limit::QuotaReservations, MAX_RESERVED as u64);
            return Err(Rejection::TooMany { what, found: record.reserved.len() as u64, max }.into());
        }
        let free = record.free();
        // Giving up a part is always taken: what was used meanwhile may have left less than there was.
        if self.units > free.max(before) {
            return Err(Rejection::QuotaShort { needed: self.units, free }.into());
        }
        quota::set_reserved(working, &mut record, &call.account, escrow.capability, &self.escrow, self.units)?;
        quota::keep(working, &call.account, escrow.capability, &record);
        Ok(QuotaReserved { escrow: self.escrow, units: self.units, free: record.free() })
    }
}
