//! `/v1/purchases`: the node buys work from its own account, for whoever has a token that may spend.

mod book;
mod buyer;
mod payer;

use axum::Json;
use axum::extract::State;
use mesh30k_api::purchases::{BudgetAnswer, PurchaseRequest, PurchaseRow};
use mesh30k_ledger::query;
use mesh30k_ledger::types::Hash;

use super::bearer::Spending;
use super::extract::{Body, Params, Segment, Wait};
use super::problem::ApiError;
use super::routes::Routes;
use super::state::ApiState;

pub use buyer::Buyer;

pub(super) fn routes() -> Routes {
    Routes::new()
        .post("/v1/purchases", buy, "Buy work from the node's account")
        .get("/v1/purchases/budget", budget, "What this token may still spend")
        .get("/v1/purchases/{id}", show, "A purchase")
}

async fn buy(
    State(state): State<ApiState>,
    Spending(token): Spending,
    Body(request): Body<PurchaseRequest>,
) -> Result<Json<PurchaseRow>, ApiError> {
    let tokens = state.member()?.tokens.clone();
    Ok(Json(state.buyer().buy(tokens, token, request).await?.row()))
}

async fn show(
    State(state): State<ApiState>,
    Spending(token): Spending,
    Segment(id): Segment<Hash>,
    Params(wait): Params<Wait>,
) -> Result<Json<PurchaseRow>, ApiError> {
    let mut purchase = state.buyer().purchase(token, id).await?;
    let _ = tokio::time::timeout(wait.duration(), purchase.ended()).await;
    Ok(Json(purchase.row()))
}

async fn budget(State(state): State<ApiState>, Spending(token): Spending) -> Result<Json<BudgetAnswer>, ApiError> {
    let row = state.member()?.tokens.row(token).ok_or_else(|| ApiError::unauthorized("this token was revoked"))?;
    let account = state.buyer().account();
    let held = state.ledger().read(|state| query::account(state, &account));
    let balance_uftns = held.map_err(|error| ApiError::internal(&error))?.unwrap_or_default().balance;
    Ok(Json(BudgetAnswer { account, balance_uftns, limit_uftns: row.limit_uftns, spent_uftns: row.spent_uftns }))
}
