//! Task routes, as listed in [`mesh30k_api::tasks`].
//!
//! The owner and tokens with job rights submit and retry tasks here. Other tokens submit through
//! `/v1/calls`. A token can read and cancel only its own tasks, because every lookup goes through
//! [`History`].
//!
//! The submodules also serve this machine's jobs and data sets, and relay tasks to other members.

mod bulk;
pub(crate) mod data_sets;
pub(crate) mod environments;
pub(crate) mod jobs;
mod json_array;
mod output;
mod parts;
mod streams;
mod tunnel;
pub(crate) mod via;

use std::time::Duration;

use axum::Extension;
use axum::Json;
use axum::extract::State;
use futures::FutureExt as _;
use mesh30k_api::resources::Resources;
use mesh30k_api::routes;
use mesh30k_api::tasks::{
    AgentQuery, CancelRequest, ChangeParams, Program, ProofRow, QuotesAnswer, RetryRequest,
    RevisionAnswer, RevisionParams, TaskSpec, TaskStatus, TimelineEntry,
};
use mesh30k_api::wait::Wait;
use mesh30k_ledger::types::Skill;
use mesh30k_runtime::supervise;
use mesh30k_tasks::{History, NewTask, Task, TaskError, gate};
use mesh30k_types::caller::{Caller, Payer};
use tokio::time::timeout;

pub(super) use self::output::{DOWNLOADS_MAX, OutputResponse};
use super::routes::Routes;
use super::state::ApiState;
use crate::http::extract::{Body, Params, Segment};
use crate::http::problem::ApiError;
use crate::http::shares::Share;

/// Maximum size of a task specification. It leaves 1.6 KiB for each of 100,000 parts; a part with a
/// name, two arguments and a mount needs about 400 bytes. The body is read only after the token is
/// checked.
const SPEC_BYTES_MAX: usize = 160 << 20;
/// Maximum time that a cancellation waits for the last payments. It is shorter than the client's
/// default timeout.
const CANCEL_WAIT: Duration = Duration::from_secs(20);
/// Maximum time that a request waits for the validators to check false receipts.
const PROVE_WAIT: Duration = Duration::from_secs(300);

type Answer<T> = Result<Json<T>, ApiError>;

pub(super) fn routes() -> Routes {
    Routes::new()
        .route(routes::RESOURCES, resources)
        .route(routes::QUOTES, quotes)
        .route(routes::SUBMIT_TASK, submit)
        .route(routes::TASKS, bulk::list)
        .route(routes::CANCEL_TASKS, bulk::cancel)
        .route(routes::TASK, show)
        .route(routes::TASK_PARTS, parts::list)
        .route(routes::ENDED_PARTS, parts::ended)
        .route(routes::RUNNING_PARTS, parts::running)
        .route(routes::TASK_OVERVIEW, parts::overview)
        .route(routes::TASK_USAGE, parts::usage)
        .route(routes::PART_TAILS, parts::tails)
        .route(routes::PART_OUTPUT, parts::output)
        .route(routes::PART_OUTPUT_HASH, parts::output_hash)
        .undescribed(routes::LIVE_OUTPUT.route(), streams::live)
        .undescribed(routes::SEND_STDIN.route(), streams::stdin)
        .route(routes::STOPPED_LOGS, parts::stopped_logs)
        .route(routes::PART_LOG, parts::log)
        .route(routes::PART_FILES, parts::files)
        .route(routes::PART_FILE, parts::file)
        .undescribed(routes::OPEN_TUNNEL.route(), tunnel::open)
        .route(routes::ACKNOWLEDGE_PARTS, parts::acknowledge)
        .route(routes::TASK_REVISION, revision)
        .route(routes::TASK_TIMELINE, timeline)
        .route(routes::CANCEL_TASK, cancel)
        .route(routes::RETRY_TASK, retry)
        .route(routes::PROVE_TASK, prove)
}

async fn resources(State(state): State<ApiState>) -> Answer<Resources> {
    Ok(Json(state.member()?.tasks.resources()))
}

async fn quotes(State(state): State<ApiState>) -> Answer<QuotesAnswer> {
    Ok(Json(state.member()?.tasks.quotes().await?))
}

async fn submit(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Body(spec): Body<TaskSpec, SPEC_BYTES_MAX>,
) -> Answer<TaskStatus> {
    if !caller.has_owner_rights() && !spec.options.callers.is_empty() {
        return Err(ApiError::bad_request(
            "only the node sets `callers`; remove it",
        ));
    }
    // Check the token again. A client can delay its body until the token is revoked, and the
    // token's name and limits would then no longer apply.
    if let Payer::Token(token) = caller.payer()
        && state.tokens().job_rights(token).is_none()
    {
        return Err(ApiError::unauthorized(
            "the token was revoked during this request",
        ));
    }
    if caller == Caller::Login {
        check_login_task(&spec)?;
    }

    let mut new = NewTask::new(spec, caller);
    let asks_any_model = matches!(
        new.spec.program,
        Program::Agent(AgentQuery {
            skill: Some(Skill::Infer),
            name: None,
            ..
        })
    );
    if asks_any_model && new.spec.options.all {
        new.skipped_agents = state
            .member()?
            .gateway
            .models()
            .agents_that_cannot_chat()
            .await;
    }

    let tasks = state.member()?.tasks.clone();
    // A submission always outlives its client, so it must hold the request's share.
    let task = detached(async move { tasks.submit(new).await }).await??;
    Ok(Json(task.status()))
}

/// Refuses a task that would give a dashboard login access to the owner's machine. The owner's CLI
/// writes to a task's output directory, and reads the environment variables that its secrets name.
fn check_login_task(spec: &TaskSpec) -> Result<(), ApiError> {
    let action = if matches!(spec.program, Program::Native(_)) {
        "run native programs"
    } else if spec.options.output_dir.is_some() || spec.options.work_dir.is_some() {
        "set `output_dir` or `work_dir`"
    } else if !spec.options.secrets.is_empty() {
        "set `secrets`"
    } else {
        return Ok(());
    };
    Err(ApiError::refused(format!(
        "a dashboard login cannot {action}; submit this task with the CLI"
    )))
}

async fn show(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(id): Segment<String>,
    Params(ChangeParams { after, wait_ms }): Params<ChangeParams>,
) -> Answer<TaskStatus> {
    let history = history(&state, caller)?;
    if let Some(version) = after
        && let Ok(changed) =
            timeout(Wait { wait_ms }.duration(), history.changed(&id, version)).await
    {
        changed?;
    }
    Ok(Json(history.status(&id)?))
}

async fn revision(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(id): Segment<String>,
    Params(RevisionParams { number }): Params<RevisionParams>,
) -> Answer<RevisionAnswer> {
    Ok(Json(find(&state, caller, &id)?.revision(number).await?))
}

async fn timeline(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(id): Segment<String>,
) -> Answer<Vec<TimelineEntry>> {
    Ok(Json(history(&state, caller)?.timeline(&id)?))
}

/// If the payments take longer than [`CANCEL_WAIT`], they continue in the background, and
/// `is_settled` is false.
async fn cancel(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(id): Segment<String>,
) -> Answer<TaskStatus> {
    let task = find(&state, caller, &id)?;
    detached(history(&state, caller)?.cancel(CancelRequest::Ids(vec![id]))).await??;
    drop(timeout(CANCEL_WAIT, task.settled()).await);
    Ok(Json(history(&state, caller)?.status_of_task(&task)))
}

async fn retry(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(id): Segment<String>,
    Body(request): Body<RetryRequest, SPEC_BYTES_MAX>,
) -> Answer<TaskStatus> {
    let task = find(&state, caller, &id)?;
    let request = match caller {
        Caller::Owner | Caller::Token(_) | Caller::Member(_) => request,
        Caller::Login | Caller::Job { .. } => login_retry(&task, &request)?,
    };

    // The CLI fills in secrets from the environment variables that the task names. Retrying another
    // person's task would therefore hand the owner's variables to that person.
    if !caller.may_enter_jobs_of(task.submitter()) && !request.secrets.is_empty() {
        return Err(ApiError::conflict(
            "the task needs secrets, so only the person who submitted it can retry it",
        ));
    }
    // The code would run in that person's name, with their caches and their models.
    if !caller.may_enter_jobs_of(task.submitter()) && request.code.is_some() {
        return Err(ApiError::conflict(
            "only the person who submitted a task can give it new code",
        ));
    }
    // Detach the retry. If a disconnect cancelled it halfway, its secrets would stay stored for a
    // task that never starts.
    let tasks = state.member()?.tasks.clone();
    let retried = task.clone();
    detached(async move { tasks.retry(&retried, request, caller).await }).await??;
    Ok(Json(history(&state, caller)?.status_of_task(&task)))
}

/// Builds a login's retry, which repeats a task as it was submitted. A request that asks for
/// anything else is refused.
fn login_retry(task: &Task, request: &RetryRequest) -> Result<RetryRequest, ApiError> {
    let unchanged = RetryRequest {
        failed: request.failed,
        ..RetryRequest::default()
    };
    if *request == unchanged && task.may_be_retried_by_login() {
        return Ok(unchanged);
    }

    Err(ApiError::refused(format!(
        "a dashboard login cannot repeat a task that may have effects outside the mesh, or change \
         its limits, payer or secrets; run `mesh30k task retry --failed {}`",
        task.status().id.short()
    )))
}

async fn prove(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(id): Segment<String>,
) -> Answer<Vec<ProofRow>> {
    let task = find(&state, caller, &id)?;
    let rows = timeout(PROVE_WAIT, detached(async move { task.prove().await }))
        .await
        .map_err(|_| {
            ApiError::unavailable(format!(
                "the proofs did not finish within {} s, and continue in the background; check \
                 `mesh30k status` and try again",
                PROVE_WAIT.as_secs()
            ))
        })?;
    rows.map(Json)
}

/// Returns the task whose id starts with `prefix`. A spending token gets the same error for another
/// client's task as for an unknown id.
pub(super) fn find(state: &ApiState, caller: Caller, prefix: &str) -> Result<Task, ApiError> {
    Ok(history(state, caller)?.task(prefix)?)
}

fn history(state: &ApiState, caller: Caller) -> Result<History, ApiError> {
    Ok(state.member()?.tasks.history(caller))
}

/// Runs `work` to completion even if the client disconnects, which drops the request's future. The
/// work holds the request's share until it ends, and waits at the [`gate`] like its request.
pub(super) async fn detached<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, ApiError> {
    let share = Share::current();
    supervise::spawn(
        "api-task",
        gate::inherit(work).inspect(move |_| drop(share)),
    )
    .await
    .map_err(|_| ApiError::broken())
}

impl From<TaskError> for ApiError {
    fn from(error: TaskError) -> Self {
        let detail = error.to_string();
        let code = error.code();
        let problem = match error {
            TaskError::Invalid(_) => Self::bad_request(detail),
            TaskError::NotFound(_) => Self::not_found(detail),
            TaskError::Conflict(_) => Self::conflict(detail),
            TaskError::Funds(_) => Self::refused(detail),
            TaskError::Token(error) => error.into(),
            TaskError::Full(_) | TaskError::Unavailable(_) => Self::unavailable(detail),
        };
        problem.with_code(code)
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_api::tasks::{PARTS_MAX, PartSpec};
    use mesh30k_types::blob::BlobRef;
    use mesh30k_types::job::Mount;

    use super::*;

    #[test]
    fn largest_task_fits_with_longest_file_names() {
        let name = "n".repeat(255);
        let blob = BlobRef {
            size: u64::MAX,
            ..BlobRef::of(b"")
        };
        let args = vec![format!("/in/{name}"), format!("/out/{name}")];
        let part = PartSpec {
            name,
            stdin: blob,
            args,
            mounts: vec![Mount {
                path: "/in".to_owned(),
                tree: blob,
            }],
            values: Vec::new(),
        };
        assert!(serde_json::to_vec(&part).unwrap().len() * PARTS_MAX < SPEC_BYTES_MAX);
    }
}
