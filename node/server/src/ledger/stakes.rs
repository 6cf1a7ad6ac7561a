//! Routes for locked funds: stakes and escrows.

use axum::Json;
use axum::extract::State;
use mesh30k_api::escrows::EscrowAnswer;
use mesh30k_api::stakes::{AccountPage, Owner, StakeAnswer, StakeRow};
use mesh30k_api::views::accounts;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AccountId, EscrowId};

use super::{blocking, view};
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
    view(&state, |state| accounts::stake(state, owner)).map(Json)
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
