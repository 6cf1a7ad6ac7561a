//! What a declared emergency lends to disaster response: quota set aside for the least urgent tasks.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{QuotaDraw, TakenQuota, moved, set_reserved};
use crate::features::emergency::EmergencyRecord;
use crate::features::escrow::Escrow;
use crate::features::escrow::own::own_open_escrow;
use crate::features::purpose::{Purpose, PurposeRecord};
use crate::features::quota;
use crate::outcome::DueEvent;
use crate::records::Due;
use crate::rejection::{Done, Field, Ineligible, Limit, Rejection, within};
use crate::state::{StateError, decode_record};
use crate::types::{AccountId, EscrowId, Region, TimeMs};
use crate::working::{Call, ExecError, WorkingState};

/// Tasks one draw takes from, at most.
pub const MAX_SOURCES: usize = 16;
/// Tasks with drawn quota at once, at most.
pub const MAX_DRAWS: usize = 256;

/// Draws quota for a disaster-response task in a region with an emergency: first from proof-of-work tasks, then from
/// luxury tasks. The quota is returned when the emergency or the task ends, or when reviewers reclassify the task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct DrawQuota {
    pub escrow: EscrowId,
    /// Maximum number of units to draw. Must be positive.
    pub units: u64,
}

/// Quota was drawn for a task in an emergency.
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
#[error("{units} units of quota of {tasks} less urgent tasks lent to escrow {escrow} until {until}")]
pub struct QuotaDrawn {
    pub escrow: EscrowId,
    pub units: u64,
    /// Number of tasks that the quota was drawn from.
    pub tasks: u64,
    /// Time at which the quota is returned, unless the task ends earlier.
    pub until: TimeMs,
}

impl DrawQuota {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<QuotaDrawn, ExecError> {
        within(Field::Units, self.units, 1, u64::MAX)?;
        let escrow = own_open_escrow(working, call, &self.escrow)?;
        if working.get(&QuotaDraw::key(&self.escrow))?.is_some() {
            return Err(Rejection::AlreadyDone(Done::QuotaDrawn).into());
        }
        if !is_disaster_response(working, &self.escrow)? {
            return Err(Rejection::NoEmergency(Ineligible::Purpose).into());
        }
        let (region, until) = emergency_of(working, &call.account)?;
        let draws = working.scan(QuotaDraw::PREFIX, MAX_DRAWS)?.len();
        if draws >= MAX_DRAWS {
            let (what, max) = (Limit::QuotaDraws, MAX_DRAWS as u64);
            return Err(Rejection::TooMany { what, found: draws as u64, max }.into());
        }
        let draw = self.take(working, &escrow, region)?;
        let units = draw.units();
        if units == 0 {
            return Err(Rejection::QuotaShort { needed: self.units, free: 0 }.into());
        }
        let mut record = quota::quota(working, &escrow.opener, escrow.capability)?;
        record.drawn = moved(record.drawn, units, 0)?;
        let reserved = record.reserved.get(&self.escrow).copied().unwrap_or(0);
        let reserved = moved(reserved, units, 0)?;
        set_reserved(working, &mut record, &escrow.opener, escrow.capability, &self.escrow, reserved)?;
        quota::keep(working, &escrow.opener, escrow.capability, &record);
        working.write(QuotaDraw::key(&self.escrow), &draw);
        working.schedule(until, &Due::QuotaDrawEnds(self.escrow));
        Ok(QuotaDrawn { escrow: self.escrow, units, tasks: draw.taken.len() as u64, until })
    }

    /// Takes what the least urgent tasks have set aside, in order of purpose and task; nothing from the account's own.
    fn take(&self, working: &mut WorkingState<'_>, escrow: &Escrow, region: Region) -> Result<QuotaDraw, ExecError> {
        let (opener, capability) = (escrow.opener, escrow.capability);
        let mut draw = QuotaDraw { region, opener, capability, taken: Vec::new() };
        let mut left = self.units;
        let prefix = quota::yielding_tasks(capability);
        for (key, value) in working.scan(&prefix, MAX_SOURCES)? {
            let owner: AccountId = decode_record(&key, &value)?;
            let task = key.last_chunk::<32>().map(|id| crate::types::Hash(*id));
            let corrupt = || StateError::Corrupt { key: hex::encode(&key), reason: "it names no task".into() };
            let task = task.ok_or_else(corrupt)?;
            if left == 0 || owner == opener {
                continue;
            }
            let mut record = quota::quota(working, &owner, capability)?;
            let reserved = record.reserved.get(&task).copied().unwrap_or(0);
            let units = reserved.min(left);
            left = left.saturating_sub(units);
            set_reserved(working, &mut record, &owner, capability, &task, reserved.saturating_sub(units))?;
            record.yielded = moved(record.yielded, units, 0)?;
            quota::keep(working, &owner, capability, &record);
            draw.taken.push(TakenQuota { owner, escrow: task, units });
        }
        Ok(draw)
    }
}

fn is_disaster_response(working: &WorkingState<'_>, task: &EscrowId) -> Result<bool, ExecError> {
    let purpose: Option<PurposeRecord> = working.read(&PurposeRecord::key(task))?;
    Ok(purpose.is_some_and(|purpose| purpose.in_force == Purpose::DisasterResponse))
}

/// The end of the emergency in a region, while it is in force.
fn in_force(working: &WorkingState<'_>, region: Region) -> Result<Option<TimeMs>, ExecError> {
    let record: Option<EmergencyRecord> = working.read(&EmergencyRecord::key(region))?;
    Ok(record.and_then(|record| record.in_force_until(working.now)))
}

/// The attested region of an account and the end of the emergency there.
fn emergency_of(working: &WorkingState<'_>, account: &AccountId) -> Result<(Region, TimeMs), ExecError> {
    let record = working.account(account)?.unwrap_or_default();
    let region = record.attested_region();
    let region = region.ok_or(Rejection::NoEmergency(Ineligible::RegionNotAttested))?;
    let until = in_force(working, region)?;
    Ok((region, until.ok_or(Rejection::NoEmergency(Ineligible::NoneActive(region)))?))
}

/// Schedules a check of a region's quota draws for the next block, after its emergency was declared again or lifted.
pub(crate) fn emergency_changed(working: &mut WorkingState<'_>, region: Region) -> Result<(), ExecError> {
    for (key, value) in working.scan(QuotaDraw::PREFIX, MAX_DRAWS)? {
        let draw: QuotaDraw = decode_record(&key, &value)?;
        if let Some(task) = key.last_chunk::<32>().filter(|_| draw.region == region) {
            working.schedule(working.now, &Due::QuotaDrawEnds(crate::types::Hash(*task)));
        }
    }
    Ok(())
}

/// Gives back what an emergency took for a task, unless emergency and task go on.
pub(crate) fn end_draw(
    working: &mut WorkingState<'_>,
    task: &EscrowId,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    let key = QuotaDraw::key(task);
    let Some(draw) = working.read::<QuotaDraw>(&key)? else { return Ok(()) };
    let open = quota::is_open(working, task)?;
    let goes_on = open && is_disaster_response(working, task)?;
    if let Some(until) = in_force(working, draw.region)?.filter(|_| goes_on) {
        working.schedule(until, &Due::QuotaDrawEnds(*task));
        return Ok(());
    }
    let units = draw.units();
    let mut record = quota::quota(working, &draw.opener, draw.capability)?;
    record.drawn = moved(record.drawn, 0, units)?;
    let reserved = record.reserved.get(task).copied().unwrap_or(0);
    let rest = if open { reserved.saturating_sub(units) } else { 0 };
    set_reserved(working, &mut record, &draw.opener, draw.capability, task, rest)?;
    quota::cut(working, &mut record, &draw.opener, draw.capability)?;
    quota::keep(working, &draw.opener, draw.capability, &record);
    for taken in &draw.taken {
        let mut record = quota::quota(working, &taken.owner, draw.capability)?;
        record.yielded = moved(record.yielded, 0, taken.units)?;
        if quota::is_open(working, &taken.escrow)? {
            let had = record.reserved.get(&taken.escrow).copied().unwrap_or(0);
            // A loan that went back meanwhile may have taken away what this was.
            let room = record.usable().saturating_sub(record.reserved_units());
            let back = moved(had, taken.units.min(room), 0)?;
            set_reserved(working, &mut record, &taken.owner, draw.capability, &taken.escrow, back)?;
        }
        quota::keep(working, &taken.owner, draw.capability, &record);
    }
    working.remove(key);
    events.push(DueEvent::QuotaDrawEnded { escrow: *task, units, tasks: draw.taken.len() as u64 });
    Ok(())
}
