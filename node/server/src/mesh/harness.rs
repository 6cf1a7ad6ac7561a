//! Test harness routes, available only on local test networks. They report when agents actually
//! acted or paused, and inject panics.

use axum::Json;
use axum::extract::State;
use mesh30k_api::harness::{PauseParams, PauseRow, ReleaseParams, ReleaseRow};
use mesh30k_runtime::supervise;

use crate::http::extract::{Params, Segment};
use crate::http::problem::ApiError;
use crate::state::ApiState;

pub(crate) async fn releases(
    State(state): State<ApiState>,
    Params(params): Params<ReleaseParams>,
) -> Result<Json<Vec<ReleaseRow>>, ApiError> {
    state
        .harness()
        .releases(params.event)
        .map(Json)
        .ok_or_else(disabled)
}

pub(crate) async fn pauses(
    State(state): State<ApiState>,
    Params(params): Params<PauseParams>,
) -> Result<Json<Vec<PauseRow>>, ApiError> {
    let mut rows = state.harness().pauses().ok_or_else(disabled)?;
    rows.retain(|row| params.freeze.is_none_or(|freeze| row.freeze == freeze));
    Ok(Json(rows))
}

/// Lists the node's long-running tasks.
pub(crate) async fn tasks(
    State(state): State<ApiState>,
) -> Result<Json<Vec<&'static str>>, ApiError> {
    if !state.harness().is_enabled() {
        return Err(disabled());
    }
    Ok(Json(supervise::names()))
}

/// Injects a panic into a long-running task.
pub(crate) async fn panic(
    State(state): State<ApiState>,
    Segment(name): Segment<String>,
) -> Result<Json<()>, ApiError> {
    if !state.harness().is_enabled() {
        return Err(disabled());
    }
    if !supervise::inject_panic(&name) {
        return Err(ApiError::not_found(
            "no running task has that name; see /v1/harness/tasks",
        ));
    }
    Ok(Json(()))
}

pub(super) fn disabled() -> ApiError {
    ApiError::not_found(
        "the test harness is disabled: harness.enabled is false, as it should be outside test \
         networks",
    )
}
