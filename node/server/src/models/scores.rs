//! `/v1/model-scores`: the results of `mesh30k model check`, and the quarantines that follow from
//! them.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::State;
use mesh30k_api::models::ModelRow;
use mesh30k_api::routes;
use mesh30k_api::scores::{
    Fault, ReviewRequest, ReviewRow, ScoreRequest, ScoreRow, ShareRequest, Verdict,
};
use mesh30k_api::work::Accepted;
use mesh30k_ledger::types::{AgentId, TimeMs};
use mesh30k_membership_core::conflict::Observation;
use mesh30k_runtime::clock::wall_ms;
use mesh30k_types::failure::{Failure, FailureCode};

use crate::http::extract::Body;
use crate::http::problem::ApiError;
use crate::ledger::blocking;
use crate::routes::Routes;
use crate::state::ApiState;

pub(crate) fn routes() -> Routes {
    Routes::new()
        .route(routes::MODEL_SCORES, list)
        .route(routes::RECORD_MODEL_SCORE, record)
        .route(routes::SHARE_MODEL_SCORES, share)
        .route(routes::REVIEW_MODEL_SERVERS, review)
        .route(routes::QUARANTINED_MODEL_SERVERS, quarantined)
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
    recorded.map(Json).map_err(api_error)
}

async fn share(
    State(state): State<ApiState>,
    Body(request): Body<ShareRequest>,
) -> Result<Json<Accepted>, ApiError> {
    if request.is_shared {
        check_operator(&state, "leave out --share")?;
    }

    let scores = state.member()?.gateway.scores().clone();
    let shared = blocking(move || scores.share(request)).await?;
    shared.map_err(api_error)?;
    Ok(Json(Accepted {}))
}

async fn review(
    State(state): State<ApiState>,
    Body(request): Body<ReviewRequest>,
) -> Result<Json<Vec<ReviewRow>>, ApiError> {
    let member = state.member()?;
    let scores = member.gateway.scores().clone();
    let set = request.set;
    if !scores.is_shared(set) {
        return Ok(Json(Vec::new()));
    }
    check_operator(&state, &format!("run `mesh30k model check {set} --stop`"))?;

    let models = member.gateway.models();
    let mut servers = Box::pin(models.list_with_failing()).await;
    let quarantined_servers = Box::pin(models.list_quarantined()).await;
    let quarantined: BTreeSet<AgentId> = quarantined_servers
        .iter()
        .map(|server| server.agent)
        .collect();
    servers.retain(|server| !quarantined.contains(&server.agent));
    servers.extend(quarantined_servers);
    let reviews = blocking(move || scores.review(&request, servers, &quarantined)).await?;

    let conflicts = &member.conflicts;
    let mut rows = Vec::new();
    for (server, review) in reviews.map_err(api_error)? {
        let mut verdict = review.verdict;
        match review.verdict {
            Verdict::Quarantined(fault) => {
                let observation = match fault {
                    Fault::WorseScore => Observation::worse_score(set, &review.lost),
                    Fault::NoAnswers => Observation::NoAnswers { set },
                };
                Box::pin(conflicts.report_check(server.agent, observation)).await?;
            }
            Verdict::Released => {
                // The server may remain quarantined because of another set or another kind of
                // conflict.
                if !Box::pin(conflicts.pass_check(server.agent, set)).await? {
                    verdict = Verdict::StillQuarantined;
                }
            }
            Verdict::Unchecked
            | Verdict::Passed
            | Verdict::Suspected(_)
            | Verdict::LastServer(_)
            | Verdict::StillQuarantined => {}
        }
        rows.push(ReviewRow {
            host: server.host,
            verdict,
        });
    }
    Ok(Json(rows))
}

async fn quarantined(State(state): State<ApiState>) -> Result<Json<Vec<ModelRow>>, ApiError> {
    let models = state.member()?.gateway.models();
    Ok(Json(Box::pin(models.list_quarantined()).await))
}

fn check_operator(state: &ApiState, advice: &str) -> Result<(), ApiError> {
    let operators = state.ledger().reader().operator_nodes();
    let operators = operators.map_err(|error| ApiError::internal(&error))?;
    if operators.contains(&state.member()?.mesh.me()) {
        return Ok(());
    }
    Err(ApiError::refused(format!(
        "only an operator of a private mesh can share a check; {advice}"
    )))
}

fn api_error(failure: Failure) -> ApiError {
    match failure.code {
        FailureCode::Invalid => ApiError::refused(failure.detail),
        _ => ApiError::internal(&failure),
    }
}
