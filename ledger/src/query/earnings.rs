//! Queries for an account's dividends, its validator rewards and its starter grant.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Answer, State, account, dividend, earnings, globals, jail, parameter, reward_interval, tip};
use crate::features::dividends::{DividendRecord, unpaid};
use crate::features::grants::GrantRecord;
use crate::parameters::Parameter;
use crate::state::read;
use crate::types::{AccountId, TimeMs, Uftns};

/// An account's rewards for serving as a validator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ValidatorRewards {
    /// The total paid so far.
    pub paid: Uftns,
    /// The reward accrued up to the last block. The first block of the next period pays it. An account earns nothing for
    /// an interval that overlaps a jail term.
    pub pending: Uftns,
}

/// An account's dividends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Dividends {
    /// The dividends of past quarters. The next block that modifies the account pays them.
    pub due: Uftns,
    /// The dividend of the current quarter, if the treasury and all holdings stay as they are.
    pub estimate: Uftns,
    pub quarter_ends: TimeMs,
}

/// Returns an account's due and expected dividends.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn dividends(state: State<'_>, id: &AccountId) -> Answer<Dividends> {
    let account = account(state, id)?.unwrap_or_default();
    let globals = globals(state)?;
    let quarter = globals.quarter;
    let mut due = Uftns::ZERO;
    for holding in unpaid(account.holding, account.weight(), quarter.number) {
        due = due.saturating_add(dividend(state, holding.quarter)?.map_or(Uftns::ZERO, |it| it.share(holding.low)));
    }
    let pool = globals.totals.treasury.share(parameter(state, Parameter::DividendTreasuryPpm)?);
    let low = if account.holding.quarter == quarter.number { account.holding.low } else { account.weight() };
    let estimate = DividendRecord { pool, left: pool, low: quarter.low }.share(low);
    Ok(Dividends { due, estimate, quarter_ends: quarter.ends })
}

/// Returns an account's paid and pending validator rewards.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn validator_rewards(state: State<'_>, id: &AccountId) -> Answer<ValidatorRewards> {
    let interval = reward_interval(state)?;
    let is_eligible = jail(state, id)?.is_none_or(|record| record.until <= interval.since);
    let seats = interval.accounts.iter().filter(|holder| is_eligible && *holder == id).count() as u64;
    let pending = Uftns(interval.reward(tip(state)?.time).0.saturating_mul(seats));
    Ok(ValidatorRewards { paid: earnings(state, id)?.unwrap_or_default().total, pending })
}

/// Returns the remaining amount of an account's starter grant.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn grant(state: State<'_>, account: &AccountId) -> Answer<Uftns> {
    let record: Option<GrantRecord> = read(state, &GrantRecord::key(account))?;
    Ok(record.unwrap_or_default().left)
}
