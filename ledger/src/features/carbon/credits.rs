//! Carbon credits: issuance for computed savings, transfer and permanent retirement.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{CreditRecord, CreditTotals, Footprint};
use crate::defence::Defence;
use crate::rejection::{Field, Rejection, SelfAction, within};
use crate::state::StateError;
use crate::types::{AccountId, CarbonMass, Uftns};
use crate::working::{Call, ExecError, WorkingState};

/// Maximum credits that one task part or one import can issue, in micrograms: 1,000 tonnes.
pub const MAX_ISSUE_UG: u64 = 1_000_000_000_000_000;

/// Transfers carbon credits to another account.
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
pub struct TransferCredits {
    /// The recipient. Must not be the sender.
    pub to: AccountId,
    /// Amount in micrograms. Must be positive.
    pub amount_ug: u64,
}

/// Retires carbon credits permanently. The sender's next tasks pay no carbon charge for the same
/// mass.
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
pub struct RetireCredits {
    /// Amount in micrograms. Must be positive.
    pub amount_ug: u64,
}

/// Credits were transferred.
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
#[error("{} of credits transferred to {to}", CarbonMass(*amount_ug))]
pub struct CreditsTransferred {
    pub to: AccountId,
    pub amount_ug: u64,
}

/// Credits were retired.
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
#[error("{} of credits retired, {} by this account so far", CarbonMass(*amount_ug), CarbonMass(*retired_ug))]
pub struct CreditsRetired {
    /// Micrograms retired by this transaction.
    pub amount_ug: u64,
    /// Total micrograms retired by this account.
    pub retired_ug: u64,
}

impl TransferCredits {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<CreditsTransferred, ExecError> {
        within(Field::Credits, self.amount_ug, 1, u64::MAX)?;
        if self.to == call.account {
            return Err(Rejection::SelfReference(SelfAction::Send).into());
        }
        transfer(working, &call.account, &self.to, self.amount_ug)?;
        Ok(CreditsTransferred {
            to: self.to,
            amount_ug: self.amount_ug,
        })
    }
}

impl RetireCredits {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<CreditsRetired, ExecError> {
        within(Field::Credits, self.amount_ug, 1, u64::MAX)?;
        let mut record = must_hold_credits(working, &call.account, self.amount_ug)?;
        record.held_ug = record.held_ug.saturating_sub(self.amount_ug);
        record.retired_ug = record
            .retired_ug
            .checked_add(self.amount_ug)
            .ok_or(Rejection::AmountOverflow)?;
        working.write(CreditRecord::key(&call.account), &record);

        let mut totals = totals(working)?;
        totals.held_ug = totals.held_ug.saturating_sub(self.amount_ug);
        totals.retired_ug = totals
            .retired_ug
            .checked_add(self.amount_ug)
            .ok_or(Rejection::AmountOverflow)?;
        working.write(CreditTotals::KEY.to_vec(), &totals);

        Ok(CreditsRetired {
            amount_ug: self.amount_ug,
            retired_ug: record.retired_ug,
        })
    }
}

/// Returns the credits that a part earns, in micrograms: its saving against the baseline, less its
/// task's deficit.
///
/// Two accounts of one person can invent any amount of work. The credits are therefore capped so
/// that, at the carbon price, they are worth at most half of the part's `unrecoverable` cost.
/// Without a carbon price there are no credits.
pub(crate) fn earned_ug(
    footprint: &Footprint,
    deficit_ug: u64,
    unrecoverable: Uftns,
    uftns_per_g: u64,
) -> u64 {
    let saved_ug = footprint
        .baseline_ug
        .saturating_sub(footprint.carbon_ug)
        .saturating_sub(deficit_ug)
        .min(MAX_ISSUE_UG);
    let cap_ug = u128::from(unrecoverable.0)
        .saturating_mul(500_000)
        .checked_div(uftns_per_g.into())
        .unwrap_or(0);
    let cap_ug = if Defence::CreditCap.is_on() {
        u64::try_from(cap_ug).unwrap_or(u64::MAX)
    } else {
        u64::MAX
    };
    if footprint.location.is_attested {
        saved_ug.min(cap_ug)
    } else {
        0
    }
}

/// Uses the account's retired credits to offset up to `carbon_ug`. Returns the mass offset.
pub(crate) fn offset(
    working: &mut WorkingState<'_>,
    id: &AccountId,
    carbon_ug: u64,
) -> Result<u64, StateError> {
    let mut record = credits(working, id)?;
    let offset_ug = record
        .retired_ug
        .saturating_sub(record.offset_ug)
        .min(carbon_ug);
    if offset_ug > 0 {
        record.offset_ug = record.offset_ug.saturating_add(offset_ug);
        working.write(CreditRecord::key(id), &record);
    }
    Ok(offset_ug)
}

/// Issues credits, for a computed saving or an import that was approved by vote. Returns the amount
/// issued, which is less only if the total would overflow.
pub(crate) fn issue(
    working: &mut WorkingState<'_>,
    to: &AccountId,
    amount_ug: u64,
) -> Result<u64, ExecError> {
    let mut totals = totals(working)?;
    let amount_ug = amount_ug.min(u64::MAX.saturating_sub(totals.issued_ug));
    totals.issued_ug = totals.issued_ug.saturating_add(amount_ug);
    totals.held_ug = totals.held_ug.saturating_add(amount_ug);
    working.write(CreditTotals::KEY.to_vec(), &totals);
    add(working, to, amount_ug)?;
    Ok(amount_ug)
}

pub(crate) fn transfer(
    working: &mut WorkingState<'_>,
    from: &AccountId,
    to: &AccountId,
    amount_ug: u64,
) -> Result<(), ExecError> {
    let mut record = must_hold_credits(working, from, amount_ug)?;
    record.held_ug = record.held_ug.saturating_sub(amount_ug);
    working.write(CreditRecord::key(from), &record);
    add(working, to, amount_ug)
}

pub(crate) fn must_hold_credits(
    working: &WorkingState<'_>,
    id: &AccountId,
    needed_ug: u64,
) -> Result<CreditRecord, ExecError> {
    let record = credits(working, id)?;
    if record.held_ug < needed_ug {
        return Err(Rejection::CreditsShort {
            needed_ug,
            held_ug: record.held_ug,
        }
        .into());
    }
    Ok(record)
}

fn add(working: &mut WorkingState<'_>, to: &AccountId, amount_ug: u64) -> Result<(), ExecError> {
    let mut record = credits(working, to)?;
    record.held_ug = record
        .held_ug
        .checked_add(amount_ug)
        .ok_or(Rejection::AmountOverflow)?;
    working.write(CreditRecord::key(to), &record);
    Ok(())
}

fn credits(working: &WorkingState<'_>, id: &AccountId) -> Result<CreditRecord, StateError> {
    Ok(working.read(&CreditRecord::key(id))?.unwrap_or_default())
}

fn totals(working: &WorkingState<'_>) -> Result<CreditTotals, ExecError> {
    Ok(working.read(CreditTotals::KEY)?.unwrap_or_default())
}
