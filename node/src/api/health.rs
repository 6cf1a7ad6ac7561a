//! The mode, breakers and the journal.

use axum::Json;
use axum::extract::State;
use mesh30k_api::health::HealthReport;
use mesh30k_api::journal::Change;
use mesh30k_api::transactions::HexBody;
use mesh30k_core::order::MAX_ORDER_BYTES;
use mesh30k_ledger::codec::decode;

use super::extract::{Body, unhex};
use super::problem::{ApiError, sentence};
use super::routes::Routes;
use super::state::ApiState;
use crate::health::OrderError;

/// Breakers in a status, which is streamed each second.
const BRIEF_BREAKERS: usize = 16;

pub(super) fn routes() -> Routes {
    Routes::new()
        .get("/v1/health", show, "The mode, the breakers that are not closed, and what failed")
        .post("/v1/breakers", order, "Open or close a breaker by an operator's signed order")
        .get("/v1/journal", journal, "Changes of state with their reasons, newest first")
}

pub(super) fn brief(state: &ApiState) -> HealthReport {
    let mut report = state.member().map(|member| member.mesh.health().report()).unwrap_or_default();
    report.breakers.truncate(BRIEF_BREAKERS);
    report
}

async fn show(State(state): State<ApiState>) -> Result<Json<HealthReport>, ApiError> {
    Ok(Json(state.member()?.mesh.health().report()))
}

async fn order(State(state): State<ApiState>, Body(body): Body<HexBody>) -> Result<Json<HealthReport>, ApiError> {
    let signed = decode(&unhex("hex", &body.hex)?, MAX_ORDER_BYTES)
        .map_err(|error| ApiError::bad_request(format!("`hex` is no signed order for a breaker: {error}")))?;
    let mesh = &state.member()?.mesh;
    mesh.health().order(signed, mesh.now()).await.map_err(|error| match error {
        OrderError::Refused(_) => ApiError::refused(sentence(&error)),
        OrderError::Unknown(_) => ApiError::not_found(sentence(&error)),
        OrderError::Replaced(_) => ApiError::conflict(sentence(&error)),
        OrderError::Starting => ApiError::unavailable(sentence(&error)),
        OrderError::NotSaved(_) | OrderError::State(_) => ApiError::internal(&error),
    })?;
    Ok(Json(mesh.health().report()))
}

async fn journal(State(state): State<ApiState>) -> Result<Json<Vec<Change>>, ApiError> {
    Ok(Json(state.member()?.mesh.journal().newest(usize::MAX)))
}
