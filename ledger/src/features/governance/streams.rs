//! Running treasury streams: the instalments that executed proposals still have to pay.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::movement::Reason;
use crate::outcome::DueEvent;
use crate::records::{Due, Lane};
use crate::state::{StateError, keyspace};
use crate::types::{AccountId, ProposalId, TimeMs, Uftns};
use crate::working::leap::Leap;
use crate::working::{ExecError, WorkingState};

/// The remaining instalments of a stream. Their funds are locked.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub(crate) struct StreamRecord {
    pub(crate) to: AccountId,
    /// Amount per instalment.
    pub(crate) amount: Uftns,
    /// Number of instalments remaining. The record is deleted when it reaches zero.
    pub(crate) left: u32,
    /// Time of the next instalment.
    pub(crate) next_at: TimeMs,
    /// Interval between instalments, in ms of block time.
    pub(crate) every_ms: u64,
}

impl StreamRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cp";

    /// Returns the funds that are still locked.
    pub(crate) fn locked(&self) -> Uftns {
        Uftns(self.amount.0.saturating_mul(self.left.into()))
    }

    pub(crate) fn key(proposal: ProposalId) -> Vec<u8> {
        keyspace::key(Self::PREFIX, &[&proposal.0.to_be_bytes()])
    }
}

/// Pays the next instalment. Does nothing if the stream has been stopped.
pub(crate) fn pay_due(
    working: &mut WorkingState<'_>,
    proposal: ProposalId,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    let key = StreamRecord::key(proposal);
    let Some(mut record) = working.read::<StreamRecord>(&key)? else {
        return Ok(());
    };
    working.unlock(&record.to, record.amount, Reason::Grant)?;
    record.left = record.left.saturating_sub(1);
    events.push(DueEvent::InstalmentPaid {
        proposal,
        to: record.to,
        amount: record.amount,
        left: record.left,
    });
    if record.left == 0 {
        working.remove(key);
        return Ok(());
    }

    // Count from the planned time, so that delays do not accumulate.
    record.next_at = record.next_at.plus_ms(record.every_ms);
    // A late instalment goes to the back of the queue. Otherwise a backlog would delay all later
    // actions.
    working.schedule(record.next_at.max(working.now), &Due::Instalment(proposal));
    working.write(key, &record);
    Ok(())
}

/// Moves each stream's next instalment by a leap in block time, so that the time until it is
/// unchanged.
pub(crate) fn shift(working: &mut WorkingState<'_>, leap: Leap) -> Result<(), StateError> {
    // Walk the queue, because a late instalment is not queued at its `next_at`.
    for (queue_key, _) in working.scan(&keyspace::due_lane(Lane::Payments), usize::MAX)? {
        let (at, due) = keyspace::parse_due(&queue_key)?;
        let Due::Instalment(proposal) = due else {
            continue;
        };
        let key = StreamRecord::key(proposal);
        let Some(mut record) = working.read::<StreamRecord>(&key)? else {
            continue;
        };

        leap.reschedule(working, at, &due)?;
        record.next_at = leap.shift(record.next_at);
        working.write(key, &record);
    }
    Ok(())
}
