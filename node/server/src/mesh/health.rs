//! Health routes: operating mode, circuit breakers and the event log.

use axum::Json;
use axum::extract::State;
use mesh30k_api::event_log::{Change, Cursor, EventLogPage, NextChanges};
use mesh30k_api::health::HealthReport;
use mesh30k_api::routes;
use mesh30k_api::transactions::HexBody;
use mesh30k_api::wait::Wait;
use mesh30k_ledger::codec::decode;
use mesh30k_membership::health::ApplyBreakerError;
use mesh30k_types::command::MAX_SIGNED_COMMAND_BYTES;

use crate::http::extract::{Body, Params, unhex};
use crate::http::problem::{ApiError, sentence};
use crate::routes::Routes;
use crate::state::ApiState;

/// Maximum number of circuit breakers listed in the status. The list is kept short because the
/// status is streamed every second.
const BRIEF_BREAKERS: usize = 16;

pub(crate) fn routes() -> Routes {
    Routes::new()
        .route(routes::HEALTH, show)
        .route(routes::COMMAND_BREAKER, order)
        .route(routes::EVENT_LOG, event_log)
        .route(routes::EVENT_LOG_NEXT, next_changes)
}

pub(crate) fn brief(state: &ApiState) -> HealthReport {
    let mut report = state
        .member()
        .map(|member| member.mesh.health().report())
        .unwrap_or_default();
    report.breakers.truncate(BRIEF_BREAKERS);
    report
}

async fn show(State(state): State<ApiState>) -> Result<Json<HealthReport>, ApiError> {
    Ok(Json(state.member()?.mesh.health().report()))
}

async fn order(
    State(state): State<ApiState>,
    Body(body): Body<HexBody>,
) -> Result<Json<HealthReport>, ApiError> {
    let signed = decode(&unhex("hex", &body.hex)?, MAX_SIGNED_COMMAND_BYTES).map_err(|error| {
        ApiError::bad_request(format!("`hex` is not a signed breaker command: {error}"))
    })?;

    let mesh = &state.member()?.mesh;
    mesh.health()
        .order(signed, mesh.now())
        .await
        .map_err(|error| match error {
            ApplyBreakerError::Refused(_) => ApiError::refused(sentence(&error)),
            ApplyBreakerError::Unknown(_) => ApiError::not_found(sentence(&error)),
            ApplyBreakerError::Replaced(_) => ApiError::conflict(sentence(&error)),
            ApplyBreakerError::Starting => ApiError::unavailable(sentence(&error)),
            ApplyBreakerError::NotSaved(_) | ApplyBreakerError::State(_) => {
                ApiError::internal(&error)
            }
        })?;
    Ok(Json(mesh.health().report()))
}

async fn event_log(State(state): State<ApiState>) -> Result<Json<Vec<Change>>, ApiError> {
    Ok(Json(state.member()?.mesh.journal().newest(usize::MAX)))
}

async fn next_changes(
    State(state): State<ApiState>,
    Params(NextChanges {
        run,
        after,
        wait_ms,
    }): Params<NextChanges>,
) -> Result<Json<EventLogPage>, ApiError> {
    let log = state.member()?.mesh.journal().clone();
    let wait = Wait { wait_ms }.duration();
    Ok(Json(log.next_page(Cursor { run, after }, wait).await))
}
