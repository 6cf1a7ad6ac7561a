//! Routes for locked funds: stakes and escrows.

use axum::Json;
use axum::extract::State;
use mesh30k_api::escrows::EscrowAnswer;
use mesh30k_api::stakes::{AccountPage, Owner, StakeAnswer, StakeRow};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::{HOW_TO_GET_FUNDS, Rejection};
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AccountId, EscrowId};

use super::blocking;
use crate::http::extract::{Params, Segment};
use crate::http::problem::ApiError;
use crate::state::ApiState;

/// Maximum number of rows per response.
const ROWS_MAX: usize = 500;

/// Lists the accounts that have ever bonded stake, sorted by account id.
pub(crate) async fn stakes(
    State(state): State<ApiState>,
    Params(page): Params<AccountPage>,
) -> Result<Json<Vec<StakeRow>>, ApiError> {
    let ledger = state.ledger().clone();
    let from = page.from.unwrap_or(AccountId([0; 20]));
    let rows = blocking(move || {
        ledger.reader().read(|state| {
            let bonds = query::bonds(state, &from, ROWS_MAX)?.into_iter();
            let row = |(account, record)| {
                Ok(StakeRow {
                    account,
                    node: query::node_of_account(state, &account)?,
                    record,
                })
            };
            bonds.map(row).collect::<Result<Vec<_>, StateError>>()
        })
    });
    Ok(Json(
        rows.await?.map_err(|error| ApiError::internal(&error))?,
    ))
}

/// Returns one account's stake.
pub(crate) async fn stake(
    State(state): State<ApiState>,
    Segment(owner): Segment<Owner>,
) -> Result<Json<StakeAnswer>, ApiError> {
    let read = state.ledger().reader().read(|state| stake_of(state, owner));
    let found = read.map_err(|error| ApiError::internal(&error))?;
    found.map(Json).ok_or_else(|| match owner {
        Owner::Account(account) => ApiError::not_found(format!(
            "account {account} does not exist; {HOW_TO_GET_FUNDS}"
        )),
        Owner::Node(node) => ApiError::not_found(format!("node {node} is not on the ledger")),
    })
}

fn stake_of(state: &dyn StateRead, owner: Owner) -> Result<Option<StakeAnswer>, StateError> {
    let account = match owner {
        Owner::Account(account) => account,
        Owner::Node(node) => match query::node(state, node)? {
            Some(record) => record.account,
            None => return Ok(None),
        },
    };
    let Some(account_record) = query::account(state, &account)? else {
        return Ok(None);
    };

    let mut record = query::bond(state, &account)?.unwrap_or_default();
    let globals = query::globals(state)?;
    let time = query::tip(state)?.time;
    // Add the time spent frozen to each deadline, so that clients need not do it.
    for part in &mut record.unbonding {
        part.until = globals.deadline(globals.time_of(part.until, time), time);
    }

    Ok(Some(StakeAnswer {
        stake: StakeRow {
            account,
            node: query::node_of_account(state, &account)?,
            record,
        },
        free_uftns: account_record.balance,
        unbonding_ms: query::parameter(state, Parameter::UnbondingMs)?,
        time,
    }))
}

/// Returns an escrow that is open, or has closed within the last 30 days.
pub(crate) async fn escrow(
    State(state): State<ApiState>,
    Segment(id): Segment<EscrowId>,
) -> Result<Json<EscrowAnswer>, ApiError> {
    let read = state.ledger().reader().read(|state| {
        let globals = query::globals(state)?;
        let now = query::tip(state)?.time;
        let escrow = query::escrow(state, &id)?;
        Ok::<_, StateError>(escrow.map(|escrow| EscrowAnswer {
            id,
            deadline: globals.time_of(escrow.deadline, now),
            escrow,
        }))
    });
    let found = read.map_err(|error| ApiError::internal(&error))?;
    found
        .map(Json)
        .ok_or_else(|| ApiError::not_found(Rejection::UnknownEscrow(id).to_string()))
}
