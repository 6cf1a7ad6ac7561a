//! What the ledger itself pays an account: what it had, and what is coming.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Answer, State, account, earnings, jail, period, sitting, tip};
use crate::features::emission::{EarningsRecord, PeriodRecord};
use crate::features::grants::GrantRecord;
use crate::state::read;
use crate::types::{AccountId, PERIOD_MS, TimeMs, Uftns, period_of};

/// What an account is paid for what nobody has to attest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OwnPay {
    /// What it was paid so far; nothing when it never was.
    pub paid: Option<EarningsRecord>,
    /// Until when a proven offence locks it out, or did: it is paid for no time that touches that.
    pub locked_until: Option<TimeMs>,
    /// For the seat it holds; nothing without one.
    pub seat: Option<SeatPay>,
    /// For work that it was not paid for yet, period by period.
    pub work: Vec<WorkPay>,
}

/// What a seat brings with the first block of the next period.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SeatPay {
    /// From when on it was not paid yet.
    pub since: TimeMs,
    /// So much up to the last block.
    pub amount: Uftns,
}

/// What work of one period brings with whatever touches the account after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WorkPay {
    /// Which period: block time / [`PERIOD_MS`].
    pub period: u64,
    /// Whether it is over, so that the amount stands.
    pub is_over: bool,
    /// What the work weighs.
    pub weight: Uftns,
    /// What it brings, of a running period as things stand.
    pub amount: Uftns,
    /// What it follows from; nothing when it is forgotten and pays no more.
    pub of: Option<PeriodRecord>,
}

/// What the ledger itself paid an account and will pay it.
///
/// # Errors
/// State that cannot be read.
pub fn own_pay(state: State<'_>, id: &AccountId) -> Answer<OwnPay> {
    let now = tip(state)?.time;
    let locked_until = jail(state, id)?.map(|record| record.until);
    let is_free = |since: TimeMs| locked_until.is_none_or(|until| until <= since);
    let unless_locked = |since, amount| if is_free(since) { amount } else { Uftns::ZERO };
    let work = account(state, id)?.unwrap_or_default().hosted.into_iter().map(|work| {
        let of = period(state, work.period)?;
        let amount = of.map_or(Uftns::ZERO, |of| of.hosting_pay(work.weight));
        let amount = unless_locked(TimeMs(work.period.saturating_mul(PERIOD_MS)), amount);
        Ok(WorkPay { period: work.period, is_over: work.period < period_of(now), weight: work.weight, amount, of })
    });
    let work = work.collect::<Answer<_>>()?;
    let sitting = sitting(state)?;
    let seats = sitting.accounts.iter().filter(|holder| *holder == id).count() as u64;
    let running = period(state, period_of(now))?.unwrap_or_default();
    let each = running.seat_pay(now.since_ms(sitting.since), sitting.accounts.len());
    let amount = unless_locked(sitting.since, Uftns(each.0.saturating_mul(seats)));
    let seat = (seats > 0).then_some(SeatPay { since: sitting.since, amount });
    Ok(OwnPay { paid: earnings(state, id)?, locked_until, seat, work })
}

/// What is left of an account's starter grant.
///
/// # Errors
/// State that cannot be read.
pub fn grant(state: State<'_>, account: &AccountId) -> Answer<Uftns> {
    let record: Option<GrantRecord> = read(state, &GrantRecord::key(account))?;
    Ok(record.unwrap_or_default().left)
}
