//! Payments from the treasury, at once or as a stream of instalments.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

use crate::features::governance::Constitution;
use crate::features::governance::streams::StreamRecord;
use crate::movement::Reason;
use crate::records::Due;
use crate::rejection::{Field, Missing, Rejection, within};
use crate::state::StateError;
use crate::types::{AccountId, PERIOD_MS, ProposalId, SpanMs, TimeMs, Track, Uftns};
use crate::working::{ExecError, WorkingState};

/// The period to which the treasury limit applies: 90 days, from the first payment after the
/// previous period.
pub const TREASURY_PERIOD_MS: u64 = 90 * PERIOD_MS;
/// Maximum number of instalments in a stream.
const MAX_INSTALMENTS: u32 = 1_000;
/// Minimum interval between instalments: one minute.
const MIN_INTERVAL_MS: u64 = 60_000;
/// Maximum time until the last instalment: two years.
const MAX_STREAM_MS: u64 = 2 * 365 * PERIOD_MS;

/// A payment from the treasury.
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
pub struct TreasuryPayment {
    /// The recipient.
    pub to: AccountId,
    /// The total amount. All of it leaves the treasury, and counts against the limit, at execution.
    pub amount: Uftns,
    /// The instalments, or `None` to pay everything at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stream: Option<Stream>,
}

/// Equal instalments. The first is paid at execution, and includes any rounding remainder.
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
pub struct Stream {
    /// Number of instalments, 2 to 1,000.
    pub payments: u32,
    /// Interval between instalments. At least a minute, and the whole stream may last two years.
    pub every_ms: u64,
}

/// What ordinary proposals have paid in the current period.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub(crate) struct Spending {
    /// End of the period.
    until: TimeMs,
    spent: Uftns,
}

impl Spending {
    pub(crate) const KEY: &'static [u8] = b"gT";

    fn current(working: &WorkingState<'_>) -> Result<Self, StateError> {
        let fresh = Self {
            until: working.now.plus_ms(TREASURY_PERIOD_MS),
            spent: Uftns::ZERO,
        };
        Ok(working
            .read::<Self>(Self::KEY)?
            .filter(|spending| working.now < spending.until)
            .unwrap_or(fresh))
    }
}

/// Returns the amount that ordinary proposals may still pay in the current period.
pub(crate) fn allowance(working: &WorkingState<'_>) -> Result<Uftns, StateError> {
    let constitution: Constitution = working.must_read(Constitution::KEY)?;
    Ok(Uftns(
        constitution
            .treasury_limit
            .0
            .saturating_sub(Spending::current(working)?.spent.0),
    ))
}

impl fmt::Display for TreasuryPayment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the treasury pays {} to {}", self.amount, self.to)?;
        let Some(Stream { payments, every_ms }) = self.stream else {
            return Ok(());
        };
        write!(
            f,
            ", in {payments} payments, one every {}",
            SpanMs(every_ms)
        )
    }
}

impl TreasuryPayment {
    pub(super) fn check(&self, working: &WorkingState<'_>) -> Result<(), ExecError> {
        if self.amount.is_zero() {
            return Err(Rejection::ZeroAmount.into());
        }

        if let Some(Stream { payments, every_ms }) = self.stream {
            let payments = u64::from(payments);
            within(Field::Payments, payments, 2, u64::from(MAX_INSTALMENTS))?;
            let longest_ms = MAX_STREAM_MS
                .checked_div(payments.saturating_sub(1))
                .unwrap_or(0);
            within(Field::Interval, every_ms, MIN_INTERVAL_MS, longest_ms)?;
            if self.amount.0 < payments {
                return Err(Rejection::ZeroAmount.into());
            }
        }

        let treasury = working.globals().totals.treasury;
        if self.amount > treasury {
            return Err(Rejection::TreasuryShort {
                needed: self.amount,
                treasury,
            }
            .into());
        }
        Ok(())
    }

    pub(super) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        proposal: ProposalId,
        track: Track,
    ) -> Result<(), ExecError> {
        if track == Track::Ordinary {
            // Other payments may have used the allowance since this proposal opened.
            let left = allowance(working)?;
            let spending = Spending::current(working)?;
            if self.amount > left {
                return Err(Rejection::TreasuryLimit {
                    needed: self.amount,
                    left,
                }
                .into());
            }

            let spent = spending
                .spent
                .checked_add(self.amount)
                .ok_or(Rejection::AmountOverflow)?;
            working.write(Spending::KEY.to_vec(), &Spending { spent, ..spending });
        }

        let treasury = &mut working.globals_mut().totals.treasury;
        *treasury = treasury
            .checked_sub(self.amount)
            .ok_or(Rejection::AmountOverflow)?;
        let Some(Stream { payments, every_ms }) = self.stream else {
            return working.credit(&self.to, self.amount, Reason::Grant);
        };

        // The first instalment is paid now, and includes the remainder of the division.
        let record = StreamRecord {
            to: self.to,
            amount: Uftns(self.amount.0.checked_div(payments.into()).unwrap_or(0)),
            left: payments.saturating_sub(1),
            next_at: working.now.plus_ms(every_ms),
            every_ms,
        };
        let later = record.locked();
        working.count_locked(later)?;
        working.credit(
            &self.to,
            self.amount
                .checked_sub(later)
                .ok_or(Rejection::AmountOverflow)?,
            Reason::Grant,
        )?;

        working.write(StreamRecord::key(proposal), &record);
        working.schedule(record.next_at, &Due::Instalment(proposal));
        Ok(())
    }
}

/// Returns the running stream that a proposal started, or rejects if there is none.
pub(crate) fn stream(
    working: &WorkingState<'_>,
    proposal: ProposalId,
) -> Result<StreamRecord, ExecError> {
    let record = working.read(&StreamRecord::key(proposal))?;
    Ok(record.ok_or(Rejection::Unknown(Missing::Stream(proposal)))?)
}

pub(super) fn stop_stream(
    working: &mut WorkingState<'_>,
    proposal: ProposalId,
) -> Result<(), ExecError> {
    let rest = stream(working, proposal)?.locked();
    working.remove(StreamRecord::key(proposal));
    working.uncount_locked(rest)?;
    let treasury = &mut working.globals_mut().totals.treasury;
    *treasury = treasury
        .checked_add(rest)
        .ok_or(Rejection::AmountOverflow)?;
    Ok(())
}
