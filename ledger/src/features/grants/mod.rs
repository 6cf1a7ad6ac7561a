//! Starter grants: treasury funds that let a new host pay transaction fees before it has a balance
//! (ADR 0042).

mod record;

pub(crate) use record::GrantPeriod;
pub use record::GrantRecord;

use crate::parameters::Parameter;
use crate::rejection::Rejection;
use crate::state::StateError;
use crate::types::{AccountId, Uftns};
use crate::working::{ExecError, WorkingState};

/// Creates the starter grant for a new node sponsored by a validator. If no funds are available
/// today, the grant stays empty until the host has been online for a day.
pub(crate) fn open(working: &mut WorkingState<'_>, account: &AccountId) -> Result<(), ExecError> {
    let grant = working
        .read(&GrantRecord::key(account))?
        .unwrap_or_default();
    fill(working, account, grant, Parameter::StarterGrant)
}

/// Tops up a host's grant, if it has one, after the host has been online for a day.
pub(crate) fn refill(working: &mut WorkingState<'_>, account: &AccountId) -> Result<(), ExecError> {
    let Some(grant) = working.read(&GrantRecord::key(account))? else {
        return Ok(());
    };
    fill(working, account, grant, Parameter::ServiceGrant)
}

/// Returns the unused grant of a departing host to the treasury.
pub(crate) fn close(working: &mut WorkingState<'_>, account: &AccountId) -> Result<(), ExecError> {
    let Some(GrantRecord { left }) = working.read(&GrantRecord::key(account))? else {
        return Ok(());
    };
    working.remove(GrantRecord::key(account));
    working.add_to_treasury(left)?;
    working.uncount_locked(left)
}

pub(crate) fn left(working: &WorkingState<'_>, account: &AccountId) -> Result<Uftns, StateError> {
    Ok(working
        .read::<GrantRecord>(&GrantRecord::key(account))?
        .unwrap_or_default()
        .left)
}

/// Pays all or part of a fee from the grant, and burns that amount. The block proposer does not get
/// its usual half, because a validator could then convert grants into its own balance.
pub(crate) fn take_fee(
    working: &mut WorkingState<'_>,
    account: &AccountId,
    fee: Uftns,
) -> Result<(), ExecError> {
    if fee.is_zero() {
        return Ok(());
    }
    let balance = left(working, account)?;
    let left = balance
        .checked_sub(fee)
        .ok_or(Rejection::FeeUnaffordable { fee, balance })?;
    working.write(GrantRecord::key(account), &GrantRecord { left });
    let burned = &mut working.globals_mut().totals.burned;
    *burned = burned.checked_add(fee).ok_or(Rejection::AmountOverflow)?;
    working.uncount_locked(fee)
}

/// Tops a grant up to a fixed level, so that unused grants do not accumulate.
fn fill(
    working: &mut WorkingState<'_>,
    account: &AccountId,
    grant: GrantRecord,
    level: Parameter,
) -> Result<(), ExecError> {
    let wanted = Uftns(working.parameter(level).saturating_sub(grant.left.0));
    let left = grant
        .left
        .checked_add(draw(working, wanted)?)
        .ok_or(Rejection::AmountOverflow)?;
    working.write(GrantRecord::key(account), &GrantRecord { left });
    Ok(())
}

/// Reserves up to `wanted`, limited by the treasury balance and the daily cap. Returns the amount
/// reserved.
fn draw(working: &mut WorkingState<'_>, wanted: Uftns) -> Result<Uftns, ExecError> {
    let period = working.limit_day()?;
    let today = working
        .read::<GrantPeriod>(GrantPeriod::KEY)?
        .filter(|last| last.period == period);
    let before = today.map_or(Uftns::ZERO, |today| today.granted);
    let below_cap = Uftns(
        working
            .parameter(Parameter::GrantsPerPeriod)
            .saturating_sub(before.0),
    );

    let treasury = &mut working.globals_mut().totals.treasury;
    let amount = wanted.min(below_cap).min(*treasury);
    if !amount.is_zero() {
        *treasury = treasury
            .checked_sub(amount)
            .ok_or(Rejection::AmountOverflow)?;
        working.count_locked(amount)?;
        let granted = before
            .checked_add(amount)
            .ok_or(Rejection::AmountOverflow)?;
        working.write(GrantPeriod::KEY.to_vec(), &GrantPeriod { period, granted });
    }
    Ok(amount)
}
