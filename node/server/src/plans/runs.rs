//! Routes for the runs of plans, as listed in [`mesh30k_plans_core::api`]. Only the node's owner
//! may use them.

use aide::OperationOutput;
use aide::generate::GenContext;
use aide::openapi::{self, MediaType, Operation};
use axum::Extension;
use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use mesh30k_api::routes;
use mesh30k_api::runs::{AuditParams, RunChangeParams, StepParams};
use mesh30k_api::wait::Wait;
use mesh30k_plans::Run;
use mesh30k_plans_core::api::{
    AnswerRequest, AuditEntry, FileWrite, FolderUpdate, ResumeRequest, RunDetail, RunRow,
};
use mesh30k_tasks::gate;
use mesh30k_types::caller::Caller;
use tokio::time::timeout;

use crate::http::extract::{Body, Params, Segment};
use crate::http::problem::ApiError;
use crate::routes::{Answers, Routes};
use crate::state::ApiState;
use crate::tasks::OutputResponse;

type Answer<T> = Result<Json<T>, ApiError>;

/// A step's result as a download.
struct StepOutput(OutputResponse);

pub(crate) fn routes() -> Routes {
    Routes::new()
        .route(routes::RUNS, list)
        .route(routes::RUN, show)
        .route(routes::RUN_LOG, log)
        .route(routes::RUN_OUTPUT, output)
        .route(routes::PAUSE_RUN, pause)
        .route(routes::RESUME_RUN, resume)
        .route(routes::CANCEL_RUN, cancel)
        .route(routes::RUN_CHANGES, changes)
        .route(routes::APPLY_RUN, apply)
        .route(routes::UNDO_RUN, undo)
        .route(routes::ANSWER_RUN, answer)
}

async fn list(State(state): State<ApiState>) -> Answer<Vec<RunRow>> {
    Ok(Json(state.member()?.plans.runs().list()))
}

async fn show(
    State(state): State<ApiState>,
    Segment(id): Segment<String>,
    Params(RunChangeParams { after, wait_ms }): Params<RunChangeParams>,
) -> Answer<RunDetail> {
    let run = find(&state, &id)?;
    if let Some(version) = after {
        let _ = timeout(Wait { wait_ms }.duration(), run.changed(version)).await;
    }
    Ok(Json(run.detail()))
}

async fn log(
    State(state): State<ApiState>,
    Segment(id): Segment<String>,
    Params(AuditParams { after }): Params<AuditParams>,
) -> Answer<Vec<AuditEntry>> {
    Ok(Json(find(&state, &id)?.log(after).await?))
}

async fn output(
    State(state): State<ApiState>,
    Segment(id): Segment<String>,
    Params(StepParams { step }): Params<StepParams>,
) -> Result<StepOutput, ApiError> {
    OutputResponse::open(find(&state, &id)?.output(step).await?, 0)
        .await
        .map(StepOutput)
}

async fn pause(State(state): State<ApiState>, Segment(id): Segment<String>) -> Answer<RunRow> {
    Ok(Json(find(&state, &id)?.pause().await?))
}

async fn resume(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(id): Segment<String>,
    Body(request): Body<ResumeRequest>,
) -> Answer<RunRow> {
    let run = find(&state, &id)?;
    // This holds the lock on approvals, so it must not wait at the gate.
    Ok(Json(
        gate::exempt(state.member()?.plans.resume(&run, request, caller)).await?,
    ))
}

async fn cancel(State(state): State<ApiState>, Segment(id): Segment<String>) -> Answer<RunRow> {
    Ok(Json(find(&state, &id)?.cancel().await?))
}

async fn changes(
    State(state): State<ApiState>,
    Segment(id): Segment<String>,
) -> Answer<Vec<FileWrite>> {
    Ok(Json(find(&state, &id)?.changes().await?))
}

/// Queues for the lock on writes, so it must not wait at the gate.
async fn apply(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(id): Segment<String>,
) -> Answer<FolderUpdate> {
    let run = find(&state, &id)?;
    Ok(Json(
        gate::exempt(state.member()?.plans.apply(&run, caller)).await?,
    ))
}

/// Queues for the lock on writes, so it must not wait at the gate.
async fn undo(State(state): State<ApiState>, Segment(id): Segment<String>) -> Answer<FolderUpdate> {
    Ok(Json(gate::exempt(find(&state, &id)?.undo()).await?))
}

async fn answer(
    State(state): State<ApiState>,
    Segment(id): Segment<String>,
    Body(request): Body<AnswerRequest>,
) -> Answer<RunRow> {
    Ok(Json(find(&state, &id)?.answer(request).await?))
}

fn find(state: &ApiState, prefix: &str) -> Result<Run, ApiError> {
    Ok(state.member()?.plans.runs().find(prefix)?)
}

impl IntoResponse for StepOutput {
    fn into_response(self) -> Response {
        self.0.into_response()
    }
}

impl OperationOutput for StepOutput {
    type Inner = ();

    fn inferred_responses(_: &mut GenContext, _: &mut Operation) -> Answers {
        let result = openapi::Response {
            description:
                "The step's result: a text or a file as it is, and any other value as JSON."
                    .to_owned(),
            content: [("application/octet-stream".to_owned(), MediaType::default())].into(),
            ..openapi::Response::default()
        };
        vec![(Some(openapi::StatusCode::Code(200)), result)]
    }
}
