//! Event routes for subscribers.

use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use mesh30k_agents::session_id;
use mesh30k_api::subscribers::{
    NoticesAnswer, NoticesRequest, REPORTS_MAX, ReportsRequest, SESSION_BYTES_MAX,
};
use mesh30k_api::wait::Wait;
use mesh30k_api::work::Accepted;
use mesh30k_arrival::SubscriberError;
use mesh30k_runtime::clock::system_ahead_us;

use crate::http::bearer::{AgentAuth, token};
use crate::http::extract::{Body, Params};
use crate::http::problem::ApiError;
use crate::state::ApiState;

pub(super) async fn next(
    State(state): State<ApiState>,
    _: AgentAuth,
    headers: HeaderMap,
    Params(wait): Params<Wait>,
    Body(request): Body<NoticesRequest>,
) -> Result<Json<NoticesAnswer>, ApiError> {
    check_session(&request.session)?;
    let member = state.member()?;
    if member.attached.subscribers_of(token(&headers)).is_empty() {
        return Err(ApiError::conflict(
            "this agent does not subscribe to events; attach it with `--on-event`",
        ));
    }
    let notices = member
        .attached
        .next_notices(&member.arrival, token(&headers), &request, wait.duration())
        .await?;
    Ok(Json(NoticesAnswer { notices }))
}

pub(super) async fn report(
    State(state): State<ApiState>,
    _: AgentAuth,
    headers: HeaderMap,
    Body(ReportsRequest {
        session,
        mut reports,
    }): Body<ReportsRequest>,
) -> Result<Json<Accepted>, ApiError> {
    check_session(&session)?;
    let count = reports.len();
    if count > REPORTS_MAX {
        let detail =
            format!("the request has {count} reports; the limit is {REPORTS_MAX}, so split it");
        return Err(ApiError::too_large(detail));
    }
    if let Some(report) = reports
        .iter()
        .find(|report| report.state.requires_start() && report.started_us.is_none())
    {
        let detail = format!(
            "the report of agent {} says that the action started; add `started_us`",
            report.agent
        );
        return Err(ApiError::bad_request(detail));
    }

    // Programs report times on the system clock. Convert them to the node clock.
    let ahead_us = system_ahead_us();
    for report in &mut reports {
        report.started_us = report
            .started_us
            .map(|started_us| started_us.saturating_sub(ahead_us));
    }

    state
        .member()?
        .arrival
        .submit_reports(session_id(token(&headers), &session), reports)
        .await?;
    Ok(Json(Accepted {}))
}

fn check_session(session: &str) -> Result<(), ApiError> {
    let bytes = session.len();
    if !(1..=SESSION_BYTES_MAX).contains(&bytes) {
        return Err(ApiError::bad_request(format!(
            "`session` has {bytes} bytes; use 1 to {SESSION_BYTES_MAX}"
        )));
    }
    Ok(())
}

impl From<SubscriberError> for ApiError {
    fn from(error: SubscriberError) -> Self {
        Self::unavailable(error.to_string())
    }
}
