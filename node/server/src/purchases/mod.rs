//! Purchase routes. The node buys work with its own account on behalf of a client that has a spending token.

mod book;
mod buyer;
mod payer;

use axum::Json;
use axum::extract::State;
use mesh30k_api::purchases::{BudgetAnswer, PurchaseRequest, PurchaseRow};
use mesh30k_ledger::query;
use mesh30k_ledger::types::Hash;

use super::bearer::SpenderAuth;
use super::extract::{Body, Params, Segment, Wait};
use super::problem::ApiError;
use super::routes::Routes;
use super::state::ApiState;

pub use buyer::Buyer;

pub(super) fn routes() -> Routes {
    Routes::new()
        .post("/v1/purchases", buy, "Buy work with the node's account")
        .get("/v1/purchases/budget", budget, "Get this token's remaining budget")
        .get("/v1/purchases/{id}", show, "Get a purchase")
}

async fn buy(
    State(state): State<ApiState>,
    SpenderAuth(token): SpenderAuth,
    Body(request): Body<PurchaseRequest>,
) -> Result<Json<PurchaseRow>, ApiError> {
    let tokens = state.member()?.tokens.clone();
    Ok(Json(state.buyer().buy(tokens, token, request).await?.row()))
}

async fn show(
    State(state): State<ApiState>,
    SpenderAuth(token): SpenderAuth,
    Segment(id): Segment<Hash>,
    Params(wait): Params<Wait>,
) -> Result<Json<PurchaseRow>, ApiError> {
    let mut purchase = state.buyer().purchase(token, id).await?;
    let _ = tokio::time::timeout(wait.duration(), purchase.ended()).await;
    Ok(Json(purchase.row()))
}

async fn budget(
    State(state): State<ApiState>,
    SpenderAuth(token): SpenderAuth,
) -> Result<Json<BudgetAnswer>, ApiError> {
    let row = state.member()?.tokens.row(token).ok_or_else(|| ApiError::unauthorized("this token was revoked"))?;
    let account = state.buyer().account();
    let held = state.ledger().read(|state| query::account(state, &account));
    let balance_uftns = held.map_err(|error| ApiError::internal(&error))?.unwrap_or_default().balance;
    Ok(Json(BudgetAnswer { account, balance_uftns, limit_uftns: row.limit_uftns, spent_uftns: row.spent_uftns }))
}
