//! Bonding and unbonding.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{BondRecord, StakeRole, Unbonding};
use crate::features::validators::seats;
use crate::outcome::DueEvent;
use crate::parameters::Parameter;
use crate::records::Due;
use crate::rejection::{Limit, Rejection};
use crate::types::{AccountId, TimeMs, Uftns};
use crate::working::{Call, ExecError, WorkingState};

/// Maximum number of concurrent unbonding entries per account.
pub const MAX_UNBONDING: usize = 16;

/// Stakes free balance as collateral for a role.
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
pub struct Bond {
    /// The role to stake for.
    pub role: StakeRole,
    /// The amount. Must be positive.
    pub amount: Uftns,
}

/// Starts unbonding stake. It remains slashable during the unbonding period and then returns to the
/// balance. A validator cannot unbond its validator stake while it is seated or a candidate.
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
pub struct Unbond {
    /// The role that the stake is bonded for.
    pub role: StakeRole,
    /// The amount. Must be positive and at most the bonded stake.
    pub amount: Uftns,
}

/// Stake was bonded.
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
#[error("{bonded} bonded as {role}")]
pub struct Bonded {
    pub role: StakeRole,
    /// Total now bonded for the role.
    pub bonded: Uftns,
}

/// Stake started unbonding.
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
#[error("{amount} of {role} stake unbonding, slashable until {until}")]
pub struct UnbondingBegan {
    /// The role for which the stake remains slashable.
    pub role: StakeRole,
    pub amount: Uftns,
    /// End of the unbonding period.
    pub until: TimeMs,
}

impl Bond {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<Bonded, ExecError> {
        if self.amount.is_zero() {
            return Err(Rejection::ZeroAmount.into());
        }
        working.bond(&call.account, self.amount)?;
        let key = BondRecord::key(&call.account);
        let mut record: BondRecord = working.read(&key)?.unwrap_or_default();
        let bonded = record.bonded.entry(self.role).or_default();
        *bonded = bonded
            .checked_add(self.amount)
            .ok_or(Rejection::AmountOverflow)?;
        let bonded = *bonded;
        working.write(key, &record);
        Ok(Bonded {
            role: self.role,
            bonded,
        })
    }
}

impl Unbond {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<UnbondingBegan, ExecError> {
        if self.amount.is_zero() {
            return Err(Rejection::ZeroAmount.into());
        }
        if self.role == StakeRole::Validator
            && let Some(node) = seats::held_by(working, &call.account)?
        {
            return Err(Rejection::StillSeated(node).into());
        }

        let key = BondRecord::key(&call.account);
        let mut record: BondRecord = working.read(&key)?.unwrap_or_default();
        let bonded = record.bonded.get(&self.role).copied().unwrap_or_default();
        let rest = bonded
            .checked_sub(self.amount)
            .ok_or(Rejection::BondTooSmall {
                role: self.role,
                needed: self.amount,
                bonded,
            })?;
        if record.unbonding.len() >= MAX_UNBONDING {
            let what = Limit::Unbondings;
            let max = MAX_UNBONDING as u64;
            return Err(Rejection::TooMany {
                what,
                found: record.unbonding.len() as u64,
                max,
            }
            .into());
        }

        if rest.is_zero() {
            record.bonded.remove(&self.role);
        } else {
            record.bonded.insert(self.role, rest);
        }

        let until = working
            .now
            .plus_ms(working.parameter(Parameter::UnbondingMs));
        let deadline = working.set_deadline(until, &Due::Unbonding(call.account));
        record.unbonding.push(Unbonding {
            role: self.role,
            amount: self.amount,
            until: deadline,
        });
        working.write(key, &record);

        Ok(UnbondingBegan {
            role: self.role,
            amount: self.amount,
            until,
        })
    }
}

/// Releases stake whose unbonding period has ended.
pub(crate) fn release(
    working: &mut WorkingState<'_>,
    id: &AccountId,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    let key = BondRecord::key(id);
    let mut record: BondRecord = working.must_read(&key)?;
    let (due, waiting): (Vec<_>, Vec<_>) = record
        .unbonding
        .iter()
        .partition(|part| working.has_passed(part.until, &Due::Unbonding(*id)));
    let amount = Uftns(due.iter().fold(0_u64, |sum, part: &Unbonding| {
        sum.saturating_add(part.amount.0)
    }));
    if amount.is_zero() {
        // The stake was slashed or released by another entry, or a freeze has postponed it.
        return Ok(());
    }

    record.unbonding = waiting;
    working.write(key, &record);
    working.unbond(id, amount)?;
    events.push(DueEvent::Unbonded {
        account: *id,
        amount,
    });
    Ok(())
}
