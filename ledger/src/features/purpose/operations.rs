//! Operations to declare a task's purpose and to reclassify it.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Purpose, PurposeRecord};
use crate::features::escrow::Escrow;
use crate::features::escrow::own::managed_open_escrow;
use crate::features::governance::ElectedRole;
use crate::features::{quota, reputation};
use crate::parameters::Parameter;
use crate::rejection::{Done, Missing, Rejection};
use crate::types::{AccountId, EscrowId, Uftns};
use crate::working::{Call, ExecError, WorkingState};

/// Declares a task's purpose, once. The default is general research.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct DeclarePurpose {
    pub escrow: EscrowId,
    pub purpose: Purpose,
}

/// Reports that a task's declared purpose is false. The sender must be a reviewer. Once enough reviewers agree on the
/// actual purpose, it replaces the declared one. If the declared purpose had a higher priority, its declarer is
/// penalised.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct ReclassifyPurpose {
    pub escrow: EscrowId,
    /// The actual purpose.
    pub purpose: Purpose,
}

/// A purpose was declared, or a reviewer proposed a different one.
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
#[error("purpose of escrow {escrow} is {purpose}")]
pub struct PurposeSet {
    pub escrow: EscrowId,
    /// The effective purpose.
    pub purpose: Purpose,
}

/// Reviewers reclassified an overstated purpose, and the requester was penalised.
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
    "purpose of escrow {escrow} reclassified as {purpose}; {account} pays {difference} for the difference and \
     a penalty of {penalty}"
)]
pub struct PurposeFalse {
    pub escrow: EscrowId,
    /// The effective purpose.
    pub purpose: Purpose,
    /// The account that declared the purpose and pays the penalty.
    pub account: AccountId,
    /// The charge for the overstated priority, proportional to the task's value.
    pub difference: Uftns,
    /// The additional penalty.
    pub penalty: Uftns,
}

impl DeclarePurpose {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<PurposeSet, ExecError> {
        let escrow = managed_open_escrow(working, call, &self.escrow)?;
        let key = PurposeRecord::key(&self.escrow);
        if working.get(&key)?.is_some() {
            return Err(Rejection::AlreadyDone(Done::PurposeDeclared).into());
        }
        let record = PurposeRecord {
            declarer: call.account,
            declared: self.purpose,
            in_force: self.purpose,
            reports: Vec::new(),
            false_claim: false,
        };
        working.write(key, &record);
        quota::purpose_changed(working, &self.escrow, &escrow, None, self.purpose.yields())?;
        Ok(PurposeSet { escrow: self.escrow, purpose: self.purpose })
    }
}

/// The effect of a reviewer's reclassification.
pub(crate) enum PurposeJudged {
    Set(PurposeSet),
    False(PurposeFalse),
}

impl ReclassifyPurpose {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<PurposeJudged, ExecError> {
        working.must_hold(ElectedRole::Reviewer, &call.account)?;
        let key = PurposeRecord::key(&self.escrow);
        let unknown = Rejection::Unknown(Missing::Purpose(self.escrow));
        let mut record: PurposeRecord = working.read(&key)?.ok_or(unknown)?;
        if record.reports.contains(&(call.account, self.purpose)) || record.in_force == self.purpose {
            return Err(Rejection::AlreadyDone(Done::PurposeReviewed).into());
        }
        // A reviewer's new report replaces its earlier one.
        record.reports.retain(|(reviewer, _)| *reviewer != call.account);
        record.reports.push((call.account, self.purpose));
        let alike = record.reports.iter().filter(|(_, purpose)| *purpose == self.purpose).count() as u64;
        if alike >= working.parameter(Parameter::CreditReviewers) {
            let escrow: Escrow = working.must_read(&Escrow::key(&self.escrow))?;
            quota::purpose_changed(working, &self.escrow, &escrow, record.in_force.yields(), self.purpose.yields())?;
            record.in_force = self.purpose;
            record.reports.clear();
            let access = working.has_access(&escrow.opener)?;
            if !record.false_claim && self.purpose.factor_milli(access) < record.declared.factor_milli(access) {
                record.false_claim = true;
                working.write(key, &record);
                return punish(working, &self.escrow, &escrow, &record, access).map(PurposeJudged::False);
            }
        }
        let purpose = record.in_force;
        working.write(key, &record);
        Ok(PurposeJudged::Set(PurposeSet { escrow: self.escrow, purpose }))
    }
}

/// Penalises the declarer of an overstated purpose, once per task.
///
/// The declarer pays a share of the task's value, in proportion to the overstatement. It also pays a penalty and loses
/// reputation. Only its free balance is charged, never the funds locked for workers.
fn punish(
    working: &mut WorkingState<'_>,
    task: &EscrowId,
    escrow: &Escrow,
    record: &PurposeRecord,
    access: bool,
) -> Result<PurposeFalse, ExecError> {
    let size = u128::from(escrow.amount_per_part.0).saturating_mul(u128::from(escrow.parts));
    let (declared, found) = (record.declared.factor_milli(access), record.in_force.factor_milli(access));
    let balance = working.peek_account(&record.declarer)?.map_or(Uftns::ZERO, |account| account.balance);
    let difference = share(size, declared.saturating_sub(found), declared).min(balance);
    let rest = Uftns(balance.0.saturating_sub(difference.0));
    let penalty = share(size, working.parameter(Parameter::PurposePenaltyPpm), 1_000_000).min(rest);
    let taken = difference.checked_add(penalty).ok_or(Rejection::AmountOverflow)?;
    working.debit(&record.declarer, taken)?;
    let totals = &mut working.globals_mut().totals;
    totals.treasury = totals.treasury.checked_add(taken).ok_or(Rejection::AmountOverflow)?;
    working.adjust_reputation(&record.declarer, reputation::FALSE_PURPOSE, task)?;
    let (account, purpose) = (record.declarer, record.in_force);
    Ok(PurposeFalse { escrow: *task, purpose, account, difference, penalty })
}

/// Returns `of * by / whole`, rounded up.
fn share(of: u128, by: u64, whole: u64) -> Uftns {
    let scaled = of.saturating_mul(u128::from(by)).div_ceil(u128::from(whole.max(1)));
    Uftns(u64::try_from(scaled).unwrap_or(u64::MAX))
}
