//! Endorsing, cancelling and paying awards.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use thiserror::Error;

use super::{Award, AwardPeriod, AwardStatus, AwardTerms};
use crate::features::governance::{Endorsements, guardians};
use crate::movement::Reason;
use crate::outcome::DueEvent;
use crate::parameters::Parameter;
use crate::records::Due;
use crate::rejection::{Done, Missing, Rejection};
use crate::types::{ElectedRole, Hash, TimeMs, Uftns};
use crate::working::{Call, ExecError, WorkingState};

/// The time in which a majority must endorse an award: two weeks.
const ENDORSEMENT_MS: u64 = 14 * 24 * 3_600_000;

/// Proposes an award, or endorses one with the same terms. The sender must be a reviewer, and not
/// the recipient.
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
pub struct EndorseAward(pub AwardTerms);

/// A guardian's signal to cancel an award that has not been paid. It takes two thirds of the
/// guardians.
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
pub struct CancelAward {
    pub award: Hash,
}

/// A reviewer endorsed an award.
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
#[error("award {award} {endorsements}{}", pays_at.map(|at| format!("; it will be paid at {at}")).unwrap_or_default())]
pub struct AwardEndorsed {
    pub award: Hash,
    pub endorsements: Endorsements,
    /// The end of the timelock, once a majority has endorsed the award.
    pub pays_at: Option<TimeMs>,
}

/// A guardian's signal was recorded. The award is cancelled if `signals` has reached `needed`.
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
#[error("{}", if signals < needed {
    format!("{signals} of the {needed} guardians needed have signalled to cancel award {award}")
} else {
    format!("award {award} cancelled, {returned} returned to its fund")
})]
pub struct AwardCanceled {
    pub award: Hash,
    /// Number of current guardians that have signalled.
    pub signals: u64,
    /// Two thirds of the current guardians, rounded up.
    pub needed: u64,
    /// Zero unless a queued award was cancelled.
    pub returned: Uftns,
}

impl EndorseAward {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<AwardEndorsed, ExecError> {
        let terms = self.0;
        let id = self.0.id();
        let key = Award::key(&id);
        let due = Due::AwardDeadline(id);

        let mut award = match working.read::<Award>(&key)? {
            Some(award) if award.status == AwardStatus::Proposed => award,
            Some(_) => return Err(Rejection::AlreadyDone(Done::AwardDecided).into()),
            None => {
                let deadline = working.set_deadline(working.now.plus_ms(ENDORSEMENT_MS), &due);
                Award {
                    terms,
                    reviewers: BTreeSet::new(),
                    guardians: BTreeSet::new(),
                    status: AwardStatus::Proposed,
                    deadline,
                }
            }
        };

        let endorsements = working.endorse(&mut award.reviewers, &call.account, &terms.to)?;
        working.must_not_be_jailed(&terms.to)?;

        let limit = Uftns(working.parameter(Parameter::AwardsPerPeriod));
        if terms.amount.is_zero() {
            return Err(Rejection::ZeroAmount.into());
        }
        if terms.amount > limit {
            return Err(Rejection::AwardLimit {
                needed: terms.amount,
                left: limit,
                limit,
            }
            .into());
        }

        // A majority queues the award behind the timelock, during which guardians can cancel it.
        if endorsements.is_majority() {
            lock(working, &terms, limit)?;
            working.unschedule(award.deadline.planned, &due)?;
            award.deadline = working.set_deadline(
                working
                    .now
                    .plus_ms(working.parameter(Parameter::TimelockMs)),
                &due,
            );
            award.status = AwardStatus::Queued;
        }

        working.write(key, &award);
        let pays_at = endorsements.is_majority().then_some(award.deadline.planned);
        Ok(AwardEndorsed {
            award: id,
            endorsements,
            pays_at,
        })
    }
}

/// Takes the amount from today's limit and from the fund that pays it.
fn lock(working: &mut WorkingState<'_>, terms: &AwardTerms, limit: Uftns) -> Result<(), ExecError> {
    let needed = terms.amount;
    let period = working.limit_day()?;
    let today = working
        .read::<AwardPeriod>(AwardPeriod::KEY)?
        .filter(|last| last.period == period);
    let queued = today.map_or(Uftns::ZERO, |today| today.queued);
    let left = limit.saturating_sub(queued);
    if needed > left {
        return Err(Rejection::AwardLimit {
            needed,
            left,
            limit,
        }
        .into());
    }

    working.write(
        AwardPeriod::KEY.to_vec(),
        &AwardPeriod {
            period,
            queued: queued.saturating_add(needed),
        },
    );

    let fund = terms.fund(&mut working.globals_mut().totals);
    *fund = fund.checked_sub(needed).ok_or(Rejection::AwardUnfunded {
        needed,
        held: *fund,
    })?;
    working.count_locked(needed)
}

impl CancelAward {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<AwardCanceled, ExecError> {
        working.must_hold(ElectedRole::Guardian, &call.account)?;
        let key = Award::key(&self.award);
        let mut award: Award = working
            .read(&key)?
            .ok_or(Rejection::Unknown(Missing::Award(self.award)))?;
        if !award.is_pending() {
            return Err(Rejection::AlreadyDone(Done::AwardDecided).into());
        }

        let needed = guardians::add_signal(working, &mut award.guardians, &call.account)?;
        let signals = award.guardians.len() as u64;
        if signals < needed {
            working.write(key, &award);
            return Ok(AwardCanceled {
                award: self.award,
                signals,
                needed,
                returned: Uftns::ZERO,
            });
        }

        let returned = award.locked();
        working.uncount_locked(returned)?;
        let fund = award.terms.fund(&mut working.globals_mut().totals);
        *fund = fund
            .checked_add(returned)
            .ok_or(Rejection::AmountOverflow)?;

        working.unschedule(award.deadline.planned, &Due::AwardDeadline(self.award))?;
        working.write(
            key,
            &Award {
                status: AwardStatus::Canceled,
                ..award
            },
        );
        Ok(AwardCanceled {
            award: self.award,
            signals,
            needed,
            returned,
        })
    }
}

/// Handles an award's deadline: pays it if it is queued, or deletes it if it is still only
/// proposed.
pub(crate) fn conclude(
    working: &mut WorkingState<'_>,
    id: &Hash,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    let key = Award::key(id);
    let Some(award) = working.read(&key)?.filter(Award::is_pending) else {
        return Ok(());
    };
    if !working.has_passed(award.deadline, &Due::AwardDeadline(*id)) {
        return Ok(());
    }

    if award.status == AwardStatus::Proposed {
        working.remove(key);
        return Ok(());
    }

    let AwardTerms { to, amount, .. } = award.terms;
    working.unlock(&to, amount, Reason::Award)?;
    working.write(
        key,
        &Award {
            status: AwardStatus::Paid,
            ..award
        },
    );
    events.push(DueEvent::AwardPaid {
        award: *id,
        to,
        amount,
    });
    Ok(())
}
