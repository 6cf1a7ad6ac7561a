//! Quota accounting: quota is allocated to accounts that register agents, reserved for tasks, and consumed by their
//! receipts.

pub(crate) mod draw;
mod record;
pub(crate) mod reserve;
pub(crate) mod trade;

pub use record::{QuotaDraw, QuotaLoan, QuotaOffer, QuotaRecord, TakenQuota};

use crate::features::escrow::{Escrow, EscrowStatus};
use crate::features::purpose::PurposeRecord;
use crate::features::topology::AgentRegistration;
use crate::parameters::Parameter;
use crate::records::Due;
use crate::rejection::Rejection;
use crate::state::keyspace::key;
use crate::types::{AccountId, Capabilities, EscrowId, TimeMs};
use crate::working::{ExecError, WorkingState};

const YIELDING: &[u8] = b"cJ";

/// The number of the quota period that runs.
pub(crate) fn period(working: &WorkingState<'_>) -> u64 {
    working.now.0.checked_div(working.parameter(Parameter::QuotaPeriodMs)).unwrap_or(0)
}

/// Returns the time at which `periods` periods have ended, including the current one.
pub(crate) fn end_of(working: &WorkingState<'_>, periods: u32) -> TimeMs {
    let last = period(working).saturating_add(u64::from(periods));
    TimeMs(last.saturating_mul(working.parameter(Parameter::QuotaPeriodMs)))
}

/// An account's quota of a capability in the running period.
pub(crate) fn quota(
    working: &WorkingState<'_>,
    account: &AccountId,
    capability: Capabilities,
) -> Result<QuotaRecord, ExecError> {
    let record: Option<QuotaRecord> = working.read(&QuotaRecord::key(account, capability))?;
    Ok(record.unwrap_or_default().in_period(period(working)))
}

/// Keeps it.
pub(crate) fn keep(
    working: &mut WorkingState<'_>,
    account: &AccountId,
    capability: Capabilities,
    record: &QuotaRecord,
) {
    working.write(QuotaRecord::key(account, capability), record);
}

/// Adds to what an account has or takes from it; whatever takes has looked before whether it is there.
pub(crate) fn moved(of: u64, added: u64, taken: u64) -> Result<u64, Rejection> {
    of.checked_add(added).and_then(|sum| sum.checked_sub(taken)).ok_or(Rejection::AmountOverflow)
}

/// Allocates quota for newly registered agents. The account can use it at the voted price, regardless of the current
/// price for other accounts.
pub(crate) fn allocate(
    working: &mut WorkingState<'_>,
    account: &AccountId,
    agents: &[AgentRegistration],
) -> Result<(), ExecError> {
    let each = working.parameter(Parameter::QuotaAgentUnits);
    if each == 0 {
        return Ok(());
    }
    let all = agents.iter().fold(Capabilities::default(), |all, agent| all.union(agent.capabilities));
    for capability in all.each() {
        let able = agents.iter().filter(|agent| agent.capabilities.contains(capability)).count();
        let mut record = quota(working, account, capability)?;
        record.allocated = moved(record.allocated, each.saturating_mul(able as u64), 0)?;
        keep(working, account, capability, &record);
    }
    Ok(())
}

/// Removes the quota that `agents` departed agents contributed. Quota that is lent, offered, reserved or used is kept.
pub(crate) fn take_back(
    working: &mut WorkingState<'_>,
    account: &AccountId,
    capability: Capabilities,
    agents: u64,
) -> Result<(), ExecError> {
    let brought = working.parameter(Parameter::QuotaAgentUnits).saturating_mul(agents);
    let mut record = quota(working, account, capability)?;
    let taken = brought.min(record.tradeable());
    if taken > 0 {
        record.allocated = moved(record.allocated, 0, taken)?;
        keep(working, account, capability, &record);
    }
    Ok(())
}

/// Sets what a task has set aside, and keeps the list of what an emergency may draw on. The caller keeps the record.
pub(crate) fn set_reserved(
    working: &mut WorkingState<'_>,
    record: &mut QuotaRecord,
    owner: &AccountId,
    capability: Capabilities,
    task: &EscrowId,
    units: u64,
) -> Result<(), ExecError> {
    if units == 0 {
        record.reserved.remove(task);
    } else {
        record.reserved.insert(*task, units);
    }
    let purpose: Option<PurposeRecord> = working.read(&PurposeRecord::key(task))?;
    let Some(rank) = purpose.and_then(|purpose| purpose.in_force.yields()) else { return Ok(()) };
    list(working, yielding_task(capability, rank, task), owner, units > 0)
}

/// Cuts what is set aside to what may be, from the highest task down.
pub(crate) fn cut(
    working: &mut WorkingState<'_>,
    record: &mut QuotaRecord,
    owner: &AccountId,
    capability: Capabilities,
) -> Result<(), ExecError> {
    loop {
        let over = record.reserved_units().saturating_sub(record.usable());
        let Some((task, units)) = record.reserved.last_key_value().map(|(task, units)| (*task, *units)) else {
            return Ok(());
        };
        if over == 0 {
            return Ok(());
        }
        set_reserved(working, record, owner, capability, &task, units.saturating_sub(over))?;
    }
}

/// Puts a task on the list of those that yield in an emergency, or takes it off.
fn list(working: &mut WorkingState<'_>, key: Vec<u8>, owner: &AccountId, listed: bool) -> Result<(), ExecError> {
    let before = working.get(&key)?.is_some();
    match (before, listed) {
        (false, true) => working.write(key, owner),
        (true, false) => working.remove(key),
        _ => {}
    }
    Ok(())
}

/// A task counts for another purpose: it may yield now or no longer, and what it drew as disaster response goes back.
pub(crate) fn purpose_changed(
    working: &mut WorkingState<'_>,
    task: &EscrowId,
    escrow: &Escrow,
    before: Option<u8>,
    after: Option<u8>,
) -> Result<(), ExecError> {
    let record = quota(working, &escrow.opener, escrow.capability)?;
    let reserved = record.reserved.contains_key(task);
    for (rank, listed) in [(before, false), (after, reserved)] {
        if let Some(rank) = rank {
            list(working, yielding_task(escrow.capability, rank, task), &escrow.opener, listed)?;
        }
    }
    look_at_draw(working, task)
}

/// Has what an emergency took for a task looked at with the next block.
pub(crate) fn look_at_draw(working: &mut WorkingState<'_>, task: &EscrowId) -> Result<(), ExecError> {
    if working.get(&QuotaDraw::key(task))?.is_some() {
        working.schedule(working.now, &Due::QuotaDrawEnds(*task));
    }
    Ok(())
}

/// Consumes up to `units` of a task's reservation and returns the number of units covered.
pub(crate) fn cover(
    working: &mut WorkingState<'_>,
    task: &EscrowId,
    escrow: &Escrow,
    units: u64,
) -> Result<u64, ExecError> {
    let mut record = quota(working, &escrow.opener, escrow.capability)?;
    let Some(reserved) = record.reserved.get(task).copied() else { return Ok(0) };
    let covered = reserved.min(units);
    set_reserved(working, &mut record, &escrow.opener, escrow.capability, task, reserved.saturating_sub(covered))?;
    record.used = record.used.saturating_add(covered);
    keep(working, &escrow.opener, escrow.capability, &record);
    Ok(covered)
}

/// A task is over: what it had set aside is free again. What an emergency took for it goes back with the next block.
pub(crate) fn release(working: &mut WorkingState<'_>, task: &EscrowId, escrow: &Escrow) -> Result<(), ExecError> {
    if working.read::<QuotaDraw>(&QuotaDraw::key(task))?.is_some() {
        return look_at_draw(working, task);
    }
    let mut record = quota(working, &escrow.opener, escrow.capability)?;
    if record.reserved.contains_key(task) {
        set_reserved(working, &mut record, &escrow.opener, escrow.capability, task, 0)?;
        keep(working, &escrow.opener, escrow.capability, &record);
    }
    Ok(())
}

/// Whether a task is still open.
pub(crate) fn is_open(working: &WorkingState<'_>, task: &EscrowId) -> Result<bool, ExecError> {
    let escrow: Option<Escrow> = working.read(&Escrow::key(task))?;
    Ok(escrow.is_some_and(|escrow| escrow.status == EscrowStatus::Open))
}

/// Tasks that yield their quota in an emergency, least urgent first; each leads to its owner.
pub(crate) fn yielding_tasks(capability: Capabilities) -> Vec<u8> {
    key(YIELDING, &[&capability.0.to_be_bytes()])
}

fn yielding_task(capability: Capabilities, rank: u8, task: &EscrowId) -> Vec<u8> {
    key(&yielding_tasks(capability), &[&[rank], &task.0])
}
