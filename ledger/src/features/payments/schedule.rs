//! Scheduled payments. The full amount is locked when the schedule is created.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::ScheduleRecord;
use super::transfer::MAX_MEMO_BYTES;
use crate::outcome::DueEvent;
use crate::records::{Due, Lane};
use crate::rejection::{Field, Missing, Owned, Rejection, SelfAction, within};
use crate::state::{StateError, keyspace};
use crate::types::{AccountId, Hash, TimeMs, Uftns};
use crate::working::leap::Leap;
use crate::working::{Call, ExecError, WorkingState};

/// Maximum number of payments in a schedule.
pub const MAX_SCHEDULED: u32 = 1_000;
/// Minimum interval between payments: one minute.
pub const MIN_INTERVAL_MS: u64 = 60_000;
/// Maximum time until the last payment: two years.
pub const MAX_SCHEDULE_MS: u64 = 2 * 365 * 24 * 3_600 * 1_000;

/// Locks `times` x `amount` and pays it out on schedule. The schedule id is this transaction's id.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct Schedule {
    /// The recipient. Must not be the sender.
    pub to: AccountId,
    /// Amount per payment. Must be positive.
    pub amount: Uftns,
    /// Number of payments, 1 to [`MAX_SCHEDULED`].
    pub times: u32,
    /// Time of the first payment. Must be after the time of the block that includes the transaction.
    pub first_at: TimeMs,
    /// Interval between payments, at least [`MIN_INTERVAL_MS`]. May be 0 for a single payment.
    pub every_ms: u64,
    /// Free text, at most [`MAX_MEMO_BYTES`](crate::features::payments::transfer::MAX_MEMO_BYTES) bytes.
    pub memo: String,
}

/// Cancels the remaining payments of a schedule and refunds them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct Unschedule {
    pub schedule: Hash,
}

/// A payment schedule was created.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Error, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema,
)]
#[error("{locked} locked for schedule {schedule}")]
pub struct Scheduled {
    pub schedule: Hash,
    /// The total amount locked.
    pub locked: Uftns,
}

/// A payment schedule was cancelled.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Error, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema,
)]
#[error("schedule {schedule} cancelled, {returned} returned")]
pub struct Unscheduled {
    pub schedule: Hash,
    /// The amount refunded.
    pub returned: Uftns,
}

impl Schedule {
    /// Returns the total amount to lock, or `None` on overflow.
    #[must_use]
    pub fn total(&self) -> Option<Uftns> {
        self.amount.checked_mul(u64::from(self.times))
    }

    /// Each payment costs as much as a transfer in a batch, because a block must execute it.
    pub(crate) fn weight(&self) -> u64 {
        u64::from(self.times.min(MAX_SCHEDULED)).saturating_mul(3).saturating_add(20)
    }

    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<Scheduled, ExecError> {
        within(Field::Memo, self.memo.len() as u64, 0, MAX_MEMO_BYTES as u64)?;
        within(Field::Payments, u64::from(self.times), 1, u64::from(MAX_SCHEDULED))?;
        let least = if self.times == 1 { 0 } else { MIN_INTERVAL_MS };
        within(Field::Interval, self.every_ms, least, MAX_SCHEDULE_MS)?;
        if self.amount.is_zero() {
            return Err(Rejection::ZeroAmount.into());
        }
        if self.to == call.account {
            return Err(Rejection::SelfReference(SelfAction::Send).into());
        }
        let time = working.now;
        if self.first_at <= time {
            return Err(Rejection::DeadlinePassed { deadline: self.first_at, time }.into());
        }
        let last = self.first_at.plus_ms(self.every_ms.saturating_mul(u64::from(self.times.saturating_sub(1))));
        let latest = time.plus_ms(MAX_SCHEDULE_MS);
        if last > latest {
            return Err(Rejection::DeadlineTooFar { deadline: last, latest }.into());
        }
        let locked = self.total().ok_or(Rejection::AmountOverflow)?;
        working.lock(&call.account, locked)?;
        let record = ScheduleRecord {
            from: Some(call.account),
            to: self.to,
            amount: self.amount,
            left: self.times,
            next_at: self.first_at,
            every_ms: self.every_ms,
            memo: self.memo.clone(),
        };
        working.write(ScheduleRecord::key(&call.id), &record);
        working.schedule(self.first_at, &Due::Payment(call.id));
        Ok(Scheduled { schedule: call.id, locked })
    }
}

impl Unschedule {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<Unscheduled, ExecError> {
        let key = ScheduleRecord::key(&self.schedule);
        let unknown = Rejection::Unknown(Missing::Schedule(self.schedule));
        let record: ScheduleRecord = working.read(&key)?.ok_or(unknown)?;
        let owner = record.from.ok_or(Rejection::TreasuryStream)?;
        if owner != call.account {
            return Err(Rejection::NotOwner { what: Owned::Schedule, owner }.into());
        }
        let returned = record.locked();
        working.unlock(&call.account, returned)?;
        working.remove(key);
        working.unschedule(record.next_at, &Due::Payment(self.schedule))?;
        Ok(Unscheduled { schedule: self.schedule, returned })
    }
}

/// Makes the next payment. Does nothing if the schedule has been cancelled.
pub(crate) fn pay_due(working: &mut WorkingState<'_>, id: &Hash, events: &mut Vec<DueEvent>) -> Result<(), ExecError> {
    let key = ScheduleRecord::key(id);
    let Some(mut record) = working.read::<ScheduleRecord>(&key)? else { return Ok(()) };
    working.unlock(&record.to, record.amount)?;
    record.left = record.left.saturating_sub(1);
    events.push(DueEvent::SchedulePaid { schedule: *id, to: record.to, amount: record.amount, left: record.left });
    if record.left == 0 {
        working.remove(key);
        return Ok(());
    }
    // Count from the planned time, so that delays do not accumulate.
    record.next_at = record.next_at.plus_ms(record.every_ms);
    // A late payment goes to the back of the queue. Otherwise a backlog of payments would delay all later actions.
    working.schedule(record.next_at.max(working.now), &Due::Payment(*id));
    working.write(key, &record);
    Ok(())
}

/// Lets each schedule keep the time that it had left before a leap.
pub(crate) fn shift_payments(working: &mut WorkingState<'_>, leap: Leap) -> Result<(), StateError> {
    // Walk the queue, because a late payment is not queued at its `next_at`.
    for (queue_key, _) in working.scan(&keyspace::due_lane(Lane::Payments), usize::MAX)? {
        let (at, due) = keyspace::parse_due(&queue_key)?;
        let Due::Payment(id) = due else { continue };
        let key = ScheduleRecord::key(&id);
        let Some(mut record) = working.read::<ScheduleRecord>(&key)? else { continue };
        leap.reschedule(working, at, &due)?;
        record.next_at = leap.shift(record.next_at);
        working.write(key, &record);
    }
    Ok(())
}
