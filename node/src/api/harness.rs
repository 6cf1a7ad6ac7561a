//! The truth about releases and pauses, and panics to see what follows; a local test network only.

use axum::Json;
use axum::extract::State;
use mesh30k_api::harness::{PauseRow, ReleaseRow};
use mesh30k_core::event::EventId;
use mesh30k_ledger::types::TxId;
use mesh30k_runtime::supervise;
use schemars::JsonSchema;
use serde::Deserialize;

use super::extract::{Params, Segment};
use super::problem::ApiError;
use super::state::ApiState;

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ReleaseParams {
    event: EventId,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PauseParams {
    order: Option<TxId>,
}

pub(super) async fn releases(
    State(state): State<ApiState>,
    Params(params): Params<ReleaseParams>,
) -> Result<Json<Vec<ReleaseRow>>, ApiError> {
    state.harness().releases(params.event).map(Json).ok_or_else(disabled)
}

pub(super) async fn pauses(
    State(state): State<ApiState>,
    Params(params): Params<PauseParams>,
) -> Result<Json<Vec<PauseRow>>, ApiError> {
    let mut rows = state.harness().pauses().ok_or_else(disabled)?;
    rows.retain(|row| params.order.is_none_or(|order| row.order == order));
    Ok(Json(rows))
}

/// What runs as long as the node.
pub(super) async fn tasks(State(state): State<ApiState>) -> Result<Json<Vec<&'static str>>, ApiError> {
    if !state.harness().is_enabled() {
        return Err(disabled());
    }
    Ok(Json(supervise::names()))
}

/// Has one of them panic.
pub(super) async fn panic(State(state): State<ApiState>, Segment(name): Segment<String>) -> Result<Json<()>, ApiError> {
    if !state.harness().is_enabled() {
        return Err(disabled());
    }
    let is_planted = supervise::plant_panic(&name);
    is_planted
        .then_some(Json(()))
        .ok_or_else(|| ApiError::not_found("no task of that name runs; see /v1/harness/tasks"))
}

pub(super) fn disabled() -> ApiError {
    ApiError::not_found("this node obeys no test: harness.enabled is false, as it should be outside of test networks")
}
