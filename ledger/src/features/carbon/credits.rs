//! Carbon credits: issuance for attested savings, transfer and permanent retirement.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{CreditRecord, CreditTotals, SavingRecord};
use crate::features::governance::ElectedRole;
use crate::parameters::Parameter;
use crate::rejection::{Done, Field, Missing, Rejection, SelfAction, within};
use crate::types::{AccountId, CarbonMass, Hash};
use crate::working::{Call, ExecError, WorkingState};

/// Maximum saving per claim, in micrograms: 1,000 tonnes.
pub const MAX_SAVING_UG: u64 = 1_000_000_000_000_000;

/// Claims a carbon saving against a registered baseline. Credits are issued only after reviewers attest it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct ClaimSaving {
    /// Hash identifying the receipt and its baseline. Each hash can be claimed only once.
    pub evidence: Hash,
    /// Baseline emissions in micrograms of CO2e. Must exceed `actual_ug`, by at most [`MAX_SAVING_UG`].
    pub baseline_ug: u64,
    /// Actual emissions in micrograms of CO2e.
    pub actual_ug: u64,
}

/// Attests a claimed saving. The sender must be a reviewer. Credits are issued once the claim has enough attestations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct AttestSaving {
    /// Evidence hash of the claim.
    pub evidence: Hash,
}

/// Transfers carbon credits to another account.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct TransferCredits {
    /// The recipient. Must not be the sender.
    pub to: AccountId,
    /// Amount in micrograms. Must be positive.
    pub amount_ug: u64,
}

/// Retires carbon credits permanently.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct RetireCredits {
    /// Amount in micrograms. Must be positive.
    pub amount_ug: u64,
}

/// A saving was claimed.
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
#[error("saving of {} claimed with evidence {evidence}", CarbonMass(*saved_ug))]
pub struct SavingClaimed {
    pub evidence: Hash,
    pub saved_ug: u64,
}

/// A saving was attested.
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
#[error(
    "saving {evidence} attested{}",
    if *issued_ug == 0 { format!(" by {attestations} so far") } else { format!(", {} of credits issued", CarbonMass(*issued_ug)) }
)]
pub struct SavingAttested {
    pub evidence: Hash,
    /// Number of attestations so far.
    pub attestations: u64,
    /// Credits issued, in micrograms. Zero until the claim has enough attestations.
    pub issued_ug: u64,
}

/// Credits were transferred.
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
    thiserror::Error,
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

impl ClaimSaving {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<SavingClaimed, ExecError> {
        let saved = self.baseline_ug.saturating_sub(self.actual_ug);
        within(Field::Saving, saved, 1, MAX_SAVING_UG)?;
        let key = SavingRecord::key(&self.evidence);
        if working.get(&key)?.is_some() {
            return Err(Rejection::AlreadyDone(Done::EvidenceClaimed).into());
        }
        let record = SavingRecord {
            account: call.account,
            evidence: self.evidence,
            baseline_ug: self.baseline_ug,
            actual_ug: self.actual_ug,
            attested_by: Vec::new(),
            issued_at: None,
        };
        working.write(key, &record);
        Ok(SavingClaimed { evidence: self.evidence, saved_ug: saved })
    }
}

impl AttestSaving {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<SavingAttested, ExecError> {
        working.must_hold(ElectedRole::Reviewer, &call.account)?;
        let key = SavingRecord::key(&self.evidence);
        let unknown = Rejection::Unknown(Missing::Saving(self.evidence));
        let mut record: SavingRecord = working.read(&key)?.ok_or(unknown)?;
        if record.account == call.account {
            return Err(Rejection::SelfReference(SelfAction::AttestClaim).into());
        }
        if record.issued_at.is_some() {
            return Err(Rejection::AlreadyDone(Done::SavingCredited).into());
        }
        if record.attested_by.contains(&call.account) {
            return Err(Rejection::AlreadyDone(Done::SavingAttested).into());
        }
        record.attested_by.push(call.account);
        let attestations = record.attested_by.len() as u64;
        let mut issued_ug = 0;
        if attestations >= working.parameter(Parameter::CreditReviewers) {
            issued_ug = record.baseline_ug.saturating_sub(record.actual_ug);
            record.issued_at = Some(working.now);
            issue(working, &record.account, issued_ug)?;
        }
        working.write(key, &record);
        Ok(SavingAttested { evidence: self.evidence, attestations, issued_ug })
    }
}

impl TransferCredits {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call<'_>,
    ) -> Result<CreditsTransferred, ExecError> {
        within(Field::Credits, self.amount_ug, 1, u64::MAX)?;
        if self.to == call.account {
            return Err(Rejection::SelfReference(SelfAction::Send).into());
        }
        let mut from = own(working, &call.account, self.amount_ug)?;
        from.held_ug = from.held_ug.saturating_sub(self.amount_ug);
        working.write(CreditRecord::key(&call.account), &from);
        let mut to: CreditRecord = working.read(&CreditRecord::key(&self.to))?.unwrap_or_default();
        to.held_ug = to.held_ug.checked_add(self.amount_ug).ok_or(Rejection::AmountOverflow)?;
        working.write(CreditRecord::key(&self.to), &to);
        Ok(CreditsTransferred { to: self.to, amount_ug: self.amount_ug })
    }
}

impl RetireCredits {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<CreditsRetired, ExecError> {
        within(Field::Credits, self.amount_ug, 1, u64::MAX)?;
        let mut record = own(working, &call.account, self.amount_ug)?;
        record.held_ug = record.held_ug.saturating_sub(self.amount_ug);
        record.retired_ug = record.retired_ug.checked_add(self.amount_ug).ok_or(Rejection::AmountOverflow)?;
        let retired_ug = record.retired_ug;
        working.write(CreditRecord::key(&call.account), &record);
        let mut totals = totals(working)?;
        totals.held_ug = totals.held_ug.saturating_sub(self.amount_ug);
        totals.retired_ug = totals.retired_ug.checked_add(self.amount_ug).ok_or(Rejection::AmountOverflow)?;
        working.write(CreditTotals::KEY.to_vec(), &totals);
        Ok(CreditsRetired { amount_ug: self.amount_ug, retired_ug })
    }
}

fn own(working: &WorkingState<'_>, id: &AccountId, needed_ug: u64) -> Result<CreditRecord, ExecError> {
    let record: CreditRecord = working.read(&CreditRecord::key(id))?.unwrap_or_default();
    if record.held_ug < needed_ug {
        return Err(Rejection::CreditsShort { needed_ug, held_ug: record.held_ug }.into());
    }
    Ok(record)
}

fn totals(working: &WorkingState<'_>) -> Result<CreditTotals, ExecError> {
    Ok(working.read(CreditTotals::KEY)?.unwrap_or_default())
}

/// Issues credits. Called only for an attested saving or an import approved by vote.
pub(crate) fn issue(working: &mut WorkingState<'_>, to: &AccountId, amount_ug: u64) -> Result<(), ExecError> {
    let mut totals = totals(working)?;
    totals.issued_ug = totals.issued_ug.checked_add(amount_ug).ok_or(Rejection::AmountOverflow)?;
    totals.held_ug = totals.held_ug.checked_add(amount_ug).ok_or(Rejection::AmountOverflow)?;
    working.write(CreditTotals::KEY.to_vec(), &totals);
    let mut record: CreditRecord = working.read(&CreditRecord::key(to))?.unwrap_or_default();
    record.held_ug = record.held_ug.checked_add(amount_ug).ok_or(Rejection::AmountOverflow)?;
    working.write(CreditRecord::key(to), &record);
    Ok(())
}
