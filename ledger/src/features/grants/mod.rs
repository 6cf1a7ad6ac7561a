//! Starter grants: money of the treasury that pays the fees of hosts that own nothing yet (ADR 0048).

mod record;

pub(crate) use record::GrantPeriod;
pub use record::GrantRecord;

use crate::parameters::Parameter;
use crate::rejection::Rejection;
use crate::state::StateError;
use crate::types::{AccountId, Uftns, period_of};
use crate::working::{Stop, Working};

/// Opens the grant of a newcomer that a validator sponsors. Where there is nothing to give today it stays empty until a day of service.
pub(crate) fn open(working: &mut Working<'_>, account: &AccountId) -> Result<(), Stop> {
    let grant = working.read(&GrantRecord::key(account))?.unwrap_or_default();
    fill(working, account, grant, Parameter::StarterGrant)
}

/// Fills the grant of a host that has served for a day, if it has one.
pub(crate) fn refill(working: &mut Working<'_>, account: &AccountId) -> Result<(), Stop> {
    let Some(grant) = working.read(&GrantRecord::key(account))? else { return Ok(()) };
    fill(working, account, grant, Parameter::ServiceGrant)
}

/// Gives the treasury back what a host that leaves the ledger has not used.
pub(crate) fn close(working: &mut Working<'_>, account: &AccountId) -> Result<(), Stop> {
    let Some(GrantRecord { left }) = working.read(&GrantRecord::key(account))? else { return Ok(()) };
    working.remove(GrantRecord::key(account));
    let treasury = &mut working.globals_mut().totals.treasury;
    *treasury = treasury.checked_add(left).ok_or(Rejection::AmountOverflow)?;
    working.uncount_locked(left)
}

pub(crate) fn left(working: &Working<'_>, account: &AccountId) -> Result<Uftns, StateError> {
    Ok(working.read::<GrantRecord>(&GrantRecord::key(account))?.unwrap_or_default().left)
}

/// Pays a fee, or part of one. All of it is burned: with its usual half, a proposer could turn grants into money of its own.
pub(crate) fn take_fee(working: &mut Working<'_>, account: &AccountId, fee: Uftns) -> Result<(), Stop> {
    if fee.is_zero() {
        return Ok(());
    }
    let balance = left(working, account)?;
    let left = balance.checked_sub(fee).ok_or(Rejection::FeeUnaffordable { fee, balance })?;
    working.write(GrantRecord::key(account), &GrantRecord { left });
    let burned = &mut working.globals_mut().totals.burned;
    *burned = burned.checked_add(fee).ok_or(Rejection::AmountOverflow)?;
    working.uncount_locked(fee)
}

/// Up to a level, so that grants that nobody uses do not pile up.
fn fill(working: &mut Working<'_>, account: &AccountId, grant: GrantRecord, level: Parameter) -> Result<(), Stop> {
    let wanted = Uftns(working.parameter(level).saturating_sub(grant.left.0));
    let left = grant.left.checked_add(draw(working, wanted)?).ok_or(Rejection::AmountOverflow)?;
    working.write(GrantRecord::key(account), &GrantRecord { left });
    Ok(())
}

/// Sets aside what is wanted, as far as the treasury and the day's cap allow; gives how much that is.
fn draw(working: &mut Working<'_>, wanted: Uftns) -> Result<Uftns, Stop> {
    let period = period_of(working.now);
    let today = working.read::<GrantPeriod>(GrantPeriod::KEY)?.filter(|last| last.period == period);
    let before = today.map_or(Uftns::ZERO, |today| today.granted);
    let below_cap = Uftns(working.parameter(Parameter::GrantsPerPeriod).saturating_sub(before.0));
    let treasury = &mut working.globals_mut().totals.treasury;
    let amount = wanted.min(below_cap).min(*treasury);
    if !amount.is_zero() {
        *treasury = treasury.checked_sub(amount).ok_or(Rejection::AmountOverflow)?;
        working.count_locked(amount)?;
        let granted = before.checked_add(amount).ok_or(Rejection::AmountOverflow)?;
        working.write(GrantPeriod::KEY.to_vec(), &GrantPeriod { period, granted });
    }
    Ok(amount)
}
