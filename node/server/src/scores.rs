//! `/v1/model-scores`: the results of `mesh30k model check`.

use axum::Json;
use axum::extract::State;
use mesh30k_api::routes;
use mesh30k_api::scores::{ScoreRequest, ScoreRow};
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::clock::wall_ms;
use mesh30k_types::failure::FailureCode;

use super::extract::Body;
use super::ledger::blocking;
use super::problem::ApiError;
use super::routes::Routes;
use super::state::ApiState;

pub(super) fn routes() -> Routes {
    Routes::new()
        .route(routes::MODEL_SCORES, list)
        .route(routes::RECORD_MODEL_SCORE, record)
}

async fn list(State(state): State<ApiState>) -> Result<Json<Vec<ScoreRow>>, ApiError> {
    Ok(Json(state.member()?.gateway.scores().rows().to_vec()))
}

async fn record(
    State(state): State<ApiState>,
    Body(request): Body<ScoreRequest>,
) -> Result<Json<ScoreRow>, ApiError> {
    let scores = state.member()?.gateway.scores().clone();
    let recorded = blocking(move || scores.record(request, TimeMs(wall_ms()))).await?;
    recorded.map(Json).map_err(|failure| match failure.code {
        FailureCode::Invalid => ApiError::refused(failure.detail),
        _ => ApiError::internal(&failure),
    })
}
