//! Health routes: operating mode, circuit breakers and the event log.

use std::time::Duration;

use axum::extract::State;
use axum::{Extension, Json};
use mesh30k_api::event_log::{Change, Cursor, EventLogPage, NextChanges};
use mesh30k_api::health::HealthReport;
use mesh30k_api::routes;
use mesh30k_api::transactions::HexBody;
use mesh30k_api::wait::Wait;
use mesh30k_ledger::codec::decode;
use mesh30k_membership::event_log::EventLog;
use mesh30k_membership::health::ApplyBreakerError;
use mesh30k_runtime::clock::monotonic_us;
use mesh30k_types::command::MAX_SIGNED_COMMAND_BYTES;

use crate::gateway::ViaGateway;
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

async fn event_log(
    State(state): State<ApiState>,
    via_gateway: Option<Extension<ViaGateway>>,
) -> Result<Json<Vec<Change>>, ApiError> {
    let mut changes = state.member()?.mesh.journal().newest(usize::MAX);
    if via_gateway.is_some() {
        changes.retain(|change| change.kind.is_governance());
    }
    Ok(Json(changes))
}

async fn next_changes(
    State(state): State<ApiState>,
    via_gateway: Option<Extension<ViaGateway>>,
    Params(NextChanges {
        run,
        after,
        wait_ms,
    }): Params<NextChanges>,
) -> Result<Json<EventLogPage>, ApiError> {
    let log = state.member()?.mesh.journal().clone();
    let wait = Wait { wait_ms }.duration();
    let cursor = Cursor { run, after };
    Ok(Json(match via_gateway {
        Some(_) => next_public_page(&log, cursor, wait).await,
        None => log.next_page(cursor, wait).await,
    }))
}

/// Like [`EventLog::next_page`], but only with the kinds of governance. The others describe the
/// node and its peers, so they neither appear nor end the wait.
async fn next_public_page(log: &EventLog, mut cursor: Cursor, wait: Duration) -> EventLogPage {
    let began_us = monotonic_us();
    let mut left = wait;
    loop {
        let mut page = log.next_page(cursor, left).await;
        page.changes.retain(|change| change.kind.is_governance());
        page.missed.retain(|kind| kind.is_governance());

        left = wait.saturating_sub(Duration::from_micros(monotonic_us() - began_us));
        let has_news = !page.changes.is_empty() || !page.missed.is_empty();
        if has_news || left.is_zero() || page.next == cursor || page.next.run != cursor.run {
            return page;
        }
        cursor = page.next;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use mesh30k_api::event_log::ChangeKind;
    use mesh30k_runtime::telemetry::Metrics;

    use super::*;

    #[tokio::test]
    async fn gateway_follows_only_governance() {
        let wait = Duration::from_secs(60);
        let log = EventLog::new(Metrics::new().unwrap());
        let start = next_public_page(&log, Cursor::default(), wait).await.next;
        for _ in 0..1_000 {
            log.info(ChangeKind::Failure, "node:2", "down", "");
        }
        assert!(!log.next_page(start, wait).await.missed.is_empty());

        let mut next = Box::pin(next_public_page(&log, start, wait));
        assert!(next.as_mut().now_or_never().is_none());
        log.info(ChangeKind::Heal, "sector:1", "healed", "");
        log.info(ChangeKind::Freeze, "global", "frozen", "");

        let page = next.await;
        let kinds: Vec<_> = page.changes.iter().map(|change| change.kind).collect();
        assert_eq!(kinds, [ChangeKind::Freeze]);
        let from_start = next_public_page(&log, start, wait).await;
        assert!(from_start.missed.is_empty() && from_start.changes == page.changes);
    }
}
