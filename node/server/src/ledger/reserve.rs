//! The route that estimates the charges to reserve in an escrow, in addition to the price.

use axum::Json;
use axum::extract::State;
use mesh30k_api::reserve::{ReserveAnswer, ReserveParams};
use mesh30k_ledger::query::needed_reserve;

use crate::http::extract::Params;
use crate::http::problem::ApiError;
use crate::state::ApiState;

/// Returns the amount to reserve in addition to the price of each part.
pub(crate) async fn reserve(
    State(state): State<ApiState>,
    Params(params): Params<ReserveParams>,
) -> Result<Json<ReserveAnswer>, ApiError> {
    let ReserveParams {
        account,
        price_uftns,
        listing,
    } = params;
    let needed = state
        .ledger()
        .reader()
        .read(|state| needed_reserve(state, &account, price_uftns, listing));
    let needed = needed.map_err(|error| ApiError::internal(&error))?;
    Ok(Json(ReserveAnswer {
        needed_uftns: needed.total(),
        premium_uftns: needed.premium,
        royalty_uftns: needed.royalty,
        carbon_uftns: needed.carbon,
    }))
}
