//! Healing, and what it would do.

use axum::Json;
use axum::extract::State;
use mesh30k_api::heal::HealReport;
use mesh30k_api::transactions::HexBody;
use mesh30k_core::order::MAX_ORDER_BYTES;
use mesh30k_ledger::codec::decode;
use mesh30k_ledger::types::Scope;

use super::extract::{Body, Segment, unhex};
use super::problem::{ApiError, sentence};
use super::routes::Routes;
use super::state::ApiState;
use crate::heal::{Request, Survey};

pub(super) fn routes() -> Routes {
    Routes::new().get("/v1/heal/{scope}", dry_run, "What healing a scope would do").post(
        "/v1/heal",
        heal,
        "Heal a scope, by an operator's order",
    )
}

async fn dry_run(State(state): State<ApiState>, Segment(scope): Segment<Scope>) -> Result<Json<HealReport>, ApiError> {
    run(&state, Request::DryRun(scope)).await
}

async fn heal(State(state): State<ApiState>, Body(body): Body<HexBody>) -> Result<Json<HealReport>, ApiError> {
    let order = decode(&unhex("hex", &body.hex)?, MAX_ORDER_BYTES)
        .map_err(|error| ApiError::bad_request(format!("`hex` is no signed order to heal: {}", sentence(&error))))?;
    run(&state, Request::Order(order)).await
}

async fn run(state: &ApiState, request: Request) -> Result<Json<HealReport>, ApiError> {
    let (member, scope) = (state.member()?, request.scope());
    member.healer.admit(&request).map_err(|refusal| ApiError::refused(sentence(&refusal)))?;
    let nobody = || ApiError::not_found(format!("{scope} has no agents; `mesh30k mesh tree` shows what there is"));
    Ok(Json(Survey::of(member, request).ok_or_else(nobody)?.run().await))
}
