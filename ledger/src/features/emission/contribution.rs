//! Reviewed contributions: claimed with evidence, attested by reviewers and paid from the period's emission (newly
//! minted tokens).
//!
//! [`crate::execute`] pays the automatic rewards for hosting and validating. After the genesis, tokens are minted only
//! for those rewards and for reviewed contributions.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Contribution, ContributionRecord, EmissionRecord};
use crate::features::content::ContentRecord;
use crate::features::governance::ElectedRole;
use crate::parameters::Parameter;
use crate::rejection::{Done, Missing, Rejection, SelfAction};
use crate::types::{AccountId, Hash, Uftns, period_of};
use crate::working::{Call, ExecError, WorkingState};

/// Claims a reward for a contribution. It is paid only after reviewers attest it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct ClaimContribution {
    /// The kind of contribution. Hosting and validating are paid automatically and cannot be claimed.
    pub kind: Contribution,
    /// Hash of the content or the receipts. Each hash can be claimed only once.
    pub evidence: Hash,
    /// The requested reward. Must be positive. An impact bonus is added if the evidence is the claimant's own
    /// registered content. The payment is capped by the period's remaining emission budget for this kind of
    /// contribution. Any excess is forfeited.
    pub amount: Uftns,
}

/// Attests that a contribution is worth the requested reward. The sender must be a reviewer. The reward is paid once
/// the claim has enough attestations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct AttestContribution {
    /// Evidence hash of the claim.
    pub evidence: Hash,
}

/// A contribution was claimed.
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
#[error("{amount} claimed for a {kind} contribution with evidence {evidence}")]
pub struct ContributionClaimed {
    pub evidence: Hash,
    pub kind: Contribution,
    /// The requested reward.
    pub amount: Uftns,
}

/// A contribution was attested.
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
#[error("contribution {evidence} attested by {attestations}, {paid} paid")]
pub struct ContributionAttested {
    pub evidence: Hash,
    /// Number of attestations so far.
    pub attestations: u64,
    /// The amount minted. Zero until the claim has enough attestations.
    pub paid: Uftns,
}

impl ClaimContribution {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call<'_>,
    ) -> Result<ContributionClaimed, ExecError> {
        if self.amount.is_zero() {
            return Err(Rejection::ZeroAmount.into());
        }
        if self.kind.is_automatic() {
            return Err(Rejection::PaidByLedger(self.kind).into());
        }
        working.must_not_be_jailed(&call.account)?;
        let key = ContributionRecord::key(&self.evidence);
        if working.get(&key)?.is_some() {
            return Err(Rejection::AlreadyDone(Done::EvidenceClaimed).into());
        }
        let record = ContributionRecord {
            account: call.account,
            kind: self.kind,
            amount: self.amount,
            attested_by: Vec::new(),
            paid_at: None,
            paid: Uftns::ZERO,
        };
        working.write(key, &record);
        Ok(ContributionClaimed { evidence: self.evidence, kind: self.kind, amount: self.amount })
    }
}

impl AttestContribution {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call<'_>,
    ) -> Result<ContributionAttested, ExecError> {
        working.must_hold(ElectedRole::Reviewer, &call.account)?;
        let key = ContributionRecord::key(&self.evidence);
        let unknown = Rejection::Unknown(Missing::Contribution(self.evidence));
        let mut record: ContributionRecord = working.read(&key)?.ok_or(unknown)?;
        if record.account == call.account {
            return Err(Rejection::SelfReference(SelfAction::AttestClaim).into());
        }
        if record.paid_at.is_some() {
            return Err(Rejection::AlreadyDone(Done::ContributionPaid).into());
        }
        if record.attested_by.contains(&call.account) {
            return Err(Rejection::AlreadyDone(Done::ContributionAttested).into());
        }
        // If the claimant was jailed after claiming, the claim waits until the jail term ends.
        working.must_not_be_jailed(&record.account)?;
        record.attested_by.push(call.account);
        let attestations = record.attested_by.len() as u64;
        if attestations >= working.parameter(Parameter::CreditReviewers) {
            let bonus = impact_bonus(working, &self.evidence, &record)?;
            let asked = Uftns(record.amount.0.saturating_add(bonus));
            record.paid = emit(working, record.kind, asked, &record.account)?;
            record.paid_at = Some(working.now);
        }
        let paid = record.paid;
        working.write(key, &record);
        Ok(ContributionAttested { evidence: self.evidence, attestations, paid })
    }
}

/// Returns the impact bonus, rounded down. It applies only if the evidence is content owned by the claimant. It is at
/// most `impact_bonus_ppm` of the requested reward.
fn impact_bonus(working: &WorkingState<'_>, evidence: &Hash, record: &ContributionRecord) -> Result<u64, ExecError> {
    let content: Option<ContentRecord> = working.read(&ContentRecord::key(evidence))?;
    let own = content.filter(|content| content.owners.iter().any(|share| share.owner == record.account));
    let impact = own.map(|content| content.impact.at(period_of(working.now))).unwrap_or_default();
    let bonus_ppm = impact.share_of(working.parameter(Parameter::ImpactBonusPpm));
    let bonus = u128::from(record.amount.0).saturating_mul(u128::from(bonus_ppm)).checked_div(1_000_000).unwrap_or(0);
    Ok(u64::try_from(bonus).unwrap_or(u64::MAX))
}

/// Mints up to `asked` and returns the amount minted. The limits are the supply cap and the period's emission budget
/// for `kind`.
fn emit(working: &mut WorkingState<'_>, kind: Contribution, asked: Uftns, to: &AccountId) -> Result<Uftns, ExecError> {
    let period = period_of(working.now);
    let mut emission: EmissionRecord = working.read(EmissionRecord::KEY)?.unwrap_or_default();
    if emission.period != period {
        emission = EmissionRecord { period, ..EmissionRecord::default() };
    }
    let share = kind.share_of(Uftns(working.parameter(Parameter::EmissionPerPeriod))).0;
    let paid_before = emission.of(kind).map_or(share, |paid| paid.0);
    let amount = working.mint(to, Uftns(asked.0.min(share.saturating_sub(paid_before))))?;
    if let Some(paid) = emission.of(kind) {
        *paid = paid.checked_add(amount).ok_or(Rejection::AmountOverflow)?;
    }
    working.write(EmissionRecord::KEY.to_vec(), &emission);
    Ok(amount)
}
