//! Quarterly dividends from the treasury, in proportion to each account's lowest holdings in the
//! quarter.
//!
//! Each holder is paid lazily, when a block next modifies its account, so ending
//! a quarter takes constant time.

mod record;

pub use record::{DividendRecord, QUARTERS_KEPT};

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use crate::movement::Reason;
use crate::outcome::DueEvent;
use crate::parameters::Parameter;
use crate::records::{Account, Due, Holding, Quarter};
use crate::rejection::Rejection;
use crate::state::StateError;
use crate::types::{AccountId, Uftns};
use crate::working::leap::Leap;
use crate::working::{ExecError, WorkingState};

/// Ends the current quarter and reserves its dividend pool. Resets the minimum holdings to the
/// total balances and stakes before this block.
pub(crate) fn end_quarter(
    working: &mut WorkingState<'_>,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    let length_ms = working.parameter(Parameter::DividendQuarterMs);
    let share_ppm = working.parameter(Parameter::DividendTreasuryPpm);
    let quarter = working.globals().quarter;
    expire(working, quarter.number, events)?;

    let totals = &mut working.globals_mut().totals;
    // With no holders, the treasury keeps the funds.
    let pool = if quarter.low.is_zero() {
        Uftns::ZERO
    } else {
        totals.treasury.share(share_ppm)
    };
    totals.treasury = totals
        .treasury
        .checked_sub(pool)
        .ok_or(Rejection::AmountOverflow)?;
    totals.dividends = totals
        .dividends
        .checked_add(pool)
        .ok_or(Rejection::AmountOverflow)?;
    if !pool.is_zero() {
        working.write(
            DividendRecord::key(quarter.number),
            &DividendRecord {
                pool,
                left: pool,
                low: quarter.low,
            },
        );
    }

    let ends = quarter.ends.plus_ms(length_ms);
    let opening = working.opening();
    working.globals_mut().quarter = Quarter {
        number: quarter.number.saturating_add(1),
        ends,
        low: Uftns(opening.balances.0.saturating_add(opening.stakes.0)),
    };
    working.schedule(ends, &Due::QuarterEnds);

    events.push(DueEvent::QuarterEnded {
        quarter: quarter.number,
        pool,
    });
    Ok(())
}

/// Moves the end of the quarter by a leap in block time, so that its remaining time is unchanged.
pub(crate) fn shift_quarter(working: &mut WorkingState<'_>, leap: Leap) -> Result<(), StateError> {
    let ends = working.globals().quarter.ends;
    working.globals_mut().quarter.ends = leap.reschedule(working, ends, &Due::QuarterEnds)?;
    Ok(())
}

/// Expires the oldest retained quarter. Its uncollected dividends go back to the treasury.
fn expire(
    working: &mut WorkingState<'_>,
    ended: u32,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    let Some(quarter) = ended.checked_sub(QUARTERS_KEPT) else {
        return Ok(());
    };
    let key = DividendRecord::key(quarter);
    let Some(record) = working.read::<DividendRecord>(&key)? else {
        return Ok(());
    };

    let totals = &mut working.globals_mut().totals;
    totals.dividends = totals
        .dividends
        .checked_sub(record.left)
        .ok_or(Rejection::AmountOverflow)?;
    totals.treasury = totals
        .treasury
        .checked_add(record.left)
        .ok_or(Rejection::AmountOverflow)?;

    working.remove(key);
    events.push(DueEvent::DividendLapsed {
        quarter,
        amount: record.left,
    });
    Ok(())
}

/// Pays outstanding dividends to each account modified by the block, and updates the account's
/// minimum holdings for this quarter.
pub(crate) fn settle(working: &mut WorkingState<'_>) -> Result<Vec<DueEvent>, ExecError> {
    let mut events = Vec::new();
    let mut records = BTreeMap::new();
    let mut outdated = Vec::new();

    let (quarter, accounts) = working.changed_accounts();
    for (id, account) in accounts {
        if account.holding.quarter == quarter.number {
            update_minimums(quarter, account)?
        } else {
            outdated.push(*id)
        }
    }

    // Sort the accounts, so that every node pays them in the same order.
    outdated.sort_unstable();
    for id in outdated {
        let Some(mut account) = working.account(&id)? else {
            continue;
        };
        catch_up(working, &id, &mut account, &mut records, &mut events)?;
        update_minimums(&mut working.globals_mut().quarter, &mut account)?;
        *working.account_mut(&id)? = account;
    }

    for (quarter, record) in records {
        working.write(DividendRecord::key(quarter), &record);
    }
    Ok(events)
}

type Records = BTreeMap<u32, DividendRecord>;

/// Returns an account's holding in each quarter before `now` whose dividend is unpaid and has not
/// expired. The account has been unchanged since the quarter of `last`, so `idle` is its holding in
/// all later quarters.
pub(crate) fn unpaid(last: Holding, idle: Uftns, now: u32) -> impl Iterator<Item = Holding> {
    let quarters = last.quarter.max(now.saturating_sub(QUARTERS_KEPT))..now;
    quarters.map(move |quarter| {
        if quarter == last.quarter {
            last
        } else {
            Holding { quarter, low: idle }
        }
    })
}

/// Pays an account's dividends for past quarters and advances its `Holding` to the current quarter.
fn catch_up(
    working: &mut WorkingState<'_>,
    id: &AccountId,
    account: &mut Account,
    records: &mut Records,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    let now = working.globals().quarter.number;
    let before = working.before(id)?.unwrap_or_default();
    let mut amount = Uftns::ZERO;
    for holding in unpaid(account.holding, before.weight(), now) {
        amount = amount
            .checked_add(take_dividend(working, records, &holding)?)
            .ok_or(Rejection::AmountOverflow)?;
    }
    account.holding = Holding {
        quarter: now,
        low: before.weight(),
    };

    if !amount.is_zero() {
        working.save_voting_weight(account);
        let balance = account.balance;
        account.balance = balance
            .checked_add(amount)
            .ok_or(Rejection::AmountOverflow)?;
        working
            .movements
            .record(id, Reason::Dividend, balance, account.balance);

        let totals = &mut working.globals_mut().totals;
        totals.dividends = totals
            .dividends
            .checked_sub(amount)
            .ok_or(Rejection::AmountOverflow)?;
        totals.balances = totals
            .balances
            .checked_add(amount)
            .ok_or(Rejection::AmountOverflow)?;

        events.push(DueEvent::DividendPaid {
            account: *id,
            amount,
        });
    }
    Ok(())
}

/// Deducts an account's dividend for one quarter from that quarter's pool, and returns it.
fn take_dividend(
    working: &WorkingState<'_>,
    records: &mut Records,
    holding: &Holding,
) -> Result<Uftns, StateError> {
    let record = match records.entry(holding.quarter) {
        Entry::Occupied(place) => place.into_mut(),
        Entry::Vacant(place) => match working.read(&DividendRecord::key(holding.quarter))? {
            Some(record) => place.insert(record),
            None => return Ok(Uftns::ZERO),
        },
    };
    let share = record.share(holding.low);
    record.left = Uftns(record.left.0.saturating_sub(share.0));
    Ok(share)
}

/// Lowers the account's recorded minimum holdings if its funds have fallen, and updates the totals
/// over all accounts. Minimums never rise within a quarter.
fn update_minimums(quarter: &mut Quarter, account: &mut Account) -> Result<(), Rejection> {
    let fallen = account.holding.low.saturating_sub(account.weight());
    quarter.low = quarter
        .low
        .checked_sub(fallen)
        .ok_or(Rejection::AmountOverflow)?;
    account.holding.low = account.holding.low.saturating_sub(fallen);
    Ok(())
}
