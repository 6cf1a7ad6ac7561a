//! Task routes, as listed in [`mesh30k_api::tasks`].
//!
//! The owner and tokens with job rights submit and retry tasks here. Other tokens submit through
//! `/v1/calls`. A token can read and cancel only its own tasks, because every lookup goes through
//! [`History`].

mod bulk;
mod json_array;
mod output;
mod parts;
mod tunnel;

use std::time::Duration;

use axum::Extension;
use axum::Json;
use axum::extract::State;
use futures::FutureExt as _;
use mesh30k_api::resources::Resources;
use mesh30k_api::tasks::{
    AgentQuery, CancelRequest, Program, ProofRow, QuotesAnswer, RetryRequest, TaskSpec, TaskStatus,
    TimelineEntry,
};
use mesh30k_ledger::types::Skill;
use mesh30k_runtime::supervise;
use mesh30k_tasks::{History, NewTask, Task, TaskError, gate};
use mesh30k_tasks_core::caller::{Caller, Payer};
use schemars::JsonSchema;
use serde::Deserialize;
use tokio::time::timeout;

pub(super) use self::output::{DOWNLOADS_MAX, OutputResponse};
use super::extract::{Body, Params, Segment, Wait};
use super::problem::ApiError;
use super::routes::Routes;
use super::shares::Share;
use super::state::ApiState;

/// Maximum size of a task specification. It leaves 1.6 KiB for each of 100,000 parts; a part with a
/// name, two arguments and a mount needs about 400 bytes. The body is read only after the token is
/// checked.
const SPEC_BYTES_MAX: usize = 160 << 20;
/// Maximum time that a cancellation waits for the refund. It is shorter than the client's default
/// timeout.
const CANCEL_WAIT: Duration = Duration::from_secs(20);
/// Maximum time that a request waits for the validators to check false receipts.
const PROVE_WAIT: Duration = Duration::from_secs(300);

type Answer<T> = Result<Json<T>, ApiError>;

/// Query parameters of [`show`].
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ChangeParams {
    /// Wait until the task's version is higher than this. Without it, the request does not wait.
    after: Option<u64>,
    /// Time to wait for a change, in milliseconds. Capped at one minute.
    #[serde(default)]
    wait_ms: u64,
}

pub(super) fn routes() -> Routes {
    Routes::new()
        .get(
            "/v1/resources",
            resources,
            "Get the machine's resources and what the node offers to other nodes",
        )
        .get(
            "/v1/quotes",
            quotes,
            "Ask the hosts for their current rates and load",
        )
        .post("/v1/tasks", submit, "Submit a task")
        .get(
            "/v1/tasks",
            bulk::list,
            "List tasks and model calls, newest first",
        )
        .post(
            "/v1/tasks/cancel",
            bulk::cancel,
            "Cancel tasks by id, or all that match a filter",
        )
        .get(
            "/v1/tasks/{id}",
            show,
            "Get the status of a task or model call, or wait for it to change",
        )
        .get(
            "/v1/tasks/{id}/parts",
            parts::list,
            "List a task's parts and their results",
        )
        .get(
            "/v1/tasks/{id}/results",
            parts::ended,
            "List a task's parts in the order in which they ended",
        )
        .get(
            "/v1/tasks/{id}/running",
            parts::running,
            "List the parts that are running or queued on a host",
        )
        .get(
            "/v1/tasks/{id}/overview",
            parts::overview,
            "Summarise a task's parts, and when and where they ran",
        )
        .get(
            "/v1/tasks/{id}/usage",
            parts::usage,
            "Ask the hosts what the running parts have used so far",
        )
        .get(
            "/v1/tasks/{id}/parts/{part}/tails",
            parts::tails,
            "Read the end of a part's stdout and stderr",
        )
        .get(
            "/v1/tasks/{id}/parts/{part}/output",
            parts::output,
            "Download a part's output archive",
        )
        .get(
            "/v1/tasks/{id}/stopped-logs",
            parts::stopped_logs,
            "Read the last output of attempts without a result",
        )
        .get(
            "/v1/tasks/{id}/parts/{part}/log",
            parts::log,
            "Read the stdout or stderr of a running or finished part",
        )
        .get(
            "/v1/tasks/{id}/parts/{part}/files",
            parts::files,
            "List the files that a running part has written",
        )
        .get(
            "/v1/tasks/{id}/parts/{part}/file",
            parts::file,
            "Read a file of a running part",
        )
        .undescribed_post("/v1/tasks/{id}/parts/{part}/tunnel", tunnel::open)
        .post(
            "/v1/tasks/{id}/acknowledge",
            parts::acknowledge,
            "Let the node evict outputs that the client has stored",
        )
        .get(
            "/v1/tasks/{id}/timeline",
            timeline,
            "Get a task's timeline, oldest first",
        )
        .post(
            "/v1/tasks/{id}/cancel",
            cancel,
            "Cancel a task and wait up to 20 seconds for the refund",
        )
        .post(
            "/v1/tasks/{id}/retry",
            retry,
            "Run the unfinished or failed parts of a task again",
        )
        .post(
            "/v1/tasks/{id}/prove",
            prove,
            "Prove a task's false receipts, which discloses their jobs to the validators",
        )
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
    // A client may delay its body until its token, and with it the token's name and limits, is
    // gone.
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

/// Refuses what would give a login access to the owner's machine. The owner's CLI writes to a
/// task's output directory, and reads the environment variables that its secrets name.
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

async fn timeline(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(id): Segment<String>,
) -> Answer<Vec<TimelineEntry>> {
    Ok(Json(history(&state, caller)?.timeline(&id)?))
}

/// If the refund takes longer than [`CANCEL_WAIT`], it continues in the background, and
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
    Body(request): Body<RetryRequest>,
) -> Answer<TaskStatus> {
    let task = find(&state, caller, &id)?;
    let request = match caller {
        Caller::Owner | Caller::Token(_) | Caller::Member(_) => request,
        Caller::Login | Caller::Job { .. } => login_retry(&task, &request)?,
    };

    // The CLI reads the variables that the task names, so another person could otherwise obtain the
    // owner's.
    if !caller.may_enter_jobs_of(task.submitter()) && !request.secrets.is_empty() {
        return Err(ApiError::conflict(
            "the task needs secrets, so only the person who submitted it can retry it",
        ));
    }
    // A client that disconnects must not leave secrets behind for a task that never starts.
    let tasks = state.member()?.tasks.clone();
    let retried = task.clone();
    detached(async move { tasks.retry(&retried, request).await }).await??;
    Ok(Json(history(&state, caller)?.status_of_task(&task)))
}

/// Builds a login's retry, which repeats a task as it was submitted. A request that asks for
/// anything else is refused.
fn login_retry(task: &Task, asked: &RetryRequest) -> Result<RetryRequest, ApiError> {
    let unchanged = RetryRequest {
        failed: asked.failed,
        ..RetryRequest::default()
    };
    if *asked == unchanged && task.may_be_retried_by_login() {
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
        };
        assert!(serde_json::to_vec(&part).unwrap().len() * PARTS_MAX < SPEC_BYTES_MAX);
    }
}
