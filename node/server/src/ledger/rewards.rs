//! Routes for awards and dividends.

use axum::Json;
use axum::extract::State;
use mesh30k_api::rewards::{AwardCursor, AwardRow, AwardsPage, RewardsAnswer};
use mesh30k_api::views::accounts;
use mesh30k_ledger::features::awards::Award;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AccountId, Hash};

use super::{blocking, view};
use crate::http::extract::{Params, Segment};
use crate::http::problem::ApiError;
use crate::state::ApiState;

/// Maximum number of rows per page.
const ROWS_MAX: usize = 500;

/// Lists awards, sorted by id.
pub(crate) async fn awards(
    State(state): State<ApiState>,
    Params(cursor): Params<AwardCursor>,
) -> Result<Json<AwardsPage>, ApiError> {
    let ledger = state.ledger().clone();
    let page = blocking(move || {
        ledger
            .reader()
            .read(|state| page_from(state, &cursor.from.unwrap_or(Hash::ZERO)))
    })
    .await?;
    Ok(Json(page.map_err(|error| ApiError::internal(&error))?))
}

fn page_from(state: &dyn StateRead, from: &Hash) -> Result<AwardsPage, StateError> {
    let awards = query::awards(state, from, ROWS_MAX + 1)?;
    let globals = query::globals(state)?;
    let now = query::tip(state)?.time;

    let next = awards.get(ROWS_MAX).map(|(id, _)| *id);
    let row = |(id, award): (Hash, Award)| AwardRow {
        id,
        terms: award.terms,
        status: award.status,
        deadline: award
            .is_pending()
            .then(|| globals.time_of(award.deadline, now)),
        reviewers: award.reviewers.into_iter().collect(),
    };
    Ok(AwardsPage {
        rows: awards.into_iter().take(ROWS_MAX).map(row).collect(),
        next,
    })
}

/// Returns an account's dividends.
pub(crate) async fn account_rewards(
    State(state): State<ApiState>,
    Segment(id): Segment<AccountId>,
) -> Result<Json<RewardsAnswer>, ApiError> {
    view(&state, |state| accounts::rewards(state, &id)).map(Json)
}
