//! Queries for an account's dividends and its starter grant.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Answer, State, account, dividend, globals, parameter};
use crate::features::dividends::{DividendRecord, unpaid};
use crate::features::grants::GrantRecord;
use crate::parameters::Parameter;
use crate::state::read;
use crate::types::{AccountId, TimeMs, Uftns};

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
pub fn dividends(state: State<'_>, id: &AccountId) -> Answer<Dividends> {
    let account = account(state, id)?.unwrap_or_default();
    let globals = globals(state)?;
    let quarter = globals.quarter;

    let mut due = Uftns::ZERO;
    for holding in unpaid(account.holding, account.weight(), quarter.number) {
        due = due.saturating_add(
            dividend(state, holding.quarter)?
                .map_or(Uftns::ZERO, |record| record.share(holding.low)),
        );
    }

    let pool = globals
        .totals
        .treasury
        .share(parameter(state, Parameter::DividendTreasuryPpm)?);
    let low = if account.holding.quarter == quarter.number {
        account.holding.low
    } else {
        account.weight()
    };
    let estimate = DividendRecord {
        pool,
        left: pool,
        low: quarter.low,
    }
    .share(low);

    Ok(Dividends {
        due,
        estimate,
        quarter_ends: quarter.ends,
    })
}

/// Returns the remaining amount of an account's starter grant.
pub fn grant(state: State<'_>, account: &AccountId) -> Answer<Uftns> {
    let record: Option<GrantRecord> = read(state, &GrantRecord::key(account))?;
    Ok(record.unwrap_or_default().left)
}
