//! Quota set aside for a task.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::features::escrow::own::own_open_escrow;
use crate::features::quota;
use crate::features::quota::QuotaDraw;
use crate::rejection::Rejection;
use crate::types::EscrowId;
use crate::working::{Call, Stop, Working};

/// Tasks one account has quota of one capability set aside for, at most.
pub const MAX_RESERVED: usize = 16;

/// Sets quota aside for a task: so many units of it cost no more than the voted price. Replaces what was set aside for it before;
/// what it does not use is free again when it ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct ReserveQuota {
    pub escrow: EscrowId,
    /// Units; nothing to set free what it has.
    pub units: u64,
}

/// Quota was set aside for a task.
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
    /// What it has now.
    pub units: u64,
    /// What is still free.
    pub free: u64,
}

impl ReserveQuota {
    pub(crate) fn apply(&self, working: &mut Working<'_>, call: &Call<'_>) -> Result<QuotaReserved, Stop> {
        let escrow = own_open_escrow(working, call, &self.escrow)?;
        if working.get(&QuotaDraw::key(&self.escrow))?.is_some() {
            return Err(Rejection::AlreadyDone("the emergency's quota was drawn for this task".into()).into());
        }
        let mut record = quota::quota(working, &call.account, escrow.capability)?;
        let before = record.reserved.remove(&self.escrow).unwrap_or(0);
        if self.units > 0 && record.reserved.len() >= MAX_RESERVED {
            let (what, max) = ("tasks with quota".into(), MAX_RESERVED as u64);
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
