//! Routes for the runs of plans, as listed in [`mesh30k_plans_core::api`]. Only the node's owner
//! may use them.

use aide::OperationOutput;
use aide::generate::GenContext;
use aide::openapi::{self, MediaType, Operation};
use axum::Extension;
use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use mesh30k_plans::Run;
use mesh30k_plans_core::api::{AnswerRequest, AuditEntry, ResumeRequest, RunDetail, RunRow};
use mesh30k_tasks::gate;
use mesh30k_tasks_core::caller::Caller;
use schemars::JsonSchema;
use serde::Deserialize;
use tokio::time::timeout;

use super::extract::{Body, Params, Segment, Wait};
use super::problem::ApiError;
use super::routes::{Answers, Routes};
use super::state::ApiState;
use super::tasks::OutputResponse;

type Answer<T> = Result<Json<T>, ApiError>;

/// Query parameters of [`show`].
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RunChangeParams {
    /// Wait until the run's version is higher than this. Without it, the request does not wait.
    after: Option<u64>,
    /// Time to wait for a change, in milliseconds. Capped at one minute.
    #[serde(default)]
    wait_ms: u64,
}

/// Query parameters of [`log`].
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct AuditParams {
    /// Return only the entries with a higher number.
    #[serde(default)]
    after: u64,
}

/// Query parameters of [`output`].
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct StepParams {
    /// The name of a step that is not inside a block. The default is the last step.
    step: Option<String>,
}

/// A step's result as a download.
struct StepOutput(OutputResponse);

pub(super) fn routes() -> Routes {
    Routes::new()
        .get("/v1/runs", list, "List the runs of plans, newest first")
        .get(
            "/v1/runs/{id}",
            show,
            "Get a run's progress and questions, or wait for them to change",
        )
        .get(
            "/v1/runs/{id}/log",
            log,
            "Get up to 1,000 entries of a run's audit log, oldest first",
        )
        .get(
            "/v1/runs/{id}/output",
            output,
            "Download the result of a step",
        )
        .post(
            "/v1/runs/{id}/pause",
            pause,
            "Stop a run from starting new calls",
        )
        .post(
            "/v1/runs/{id}/resume",
            resume,
            "Continue a paused or failed run, optionally with a new budget",
        )
        .post(
            "/v1/runs/{id}/cancel",
            cancel,
            "End a run and cancel its calls",
        )
        .post("/v1/runs/{id}/answer", answer, "Answer a run's question")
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
    OutputResponse::open(find(&state, &id)?.output(step).await?)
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
