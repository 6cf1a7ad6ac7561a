//! Routes that list or cancel many tasks.

use axum::Extension;
use axum::Json;
use axum::extract::State;
use mesh30k_api::tasks::{
    CancelAnswer, CancelRequest, NamePattern, TASKS_PAGE_MAX, TaskFilter, TaskPage, TaskState,
};
use mesh30k_tasks_core::caller::Caller;
use mesh30k_types::agent_name::AgentName;
use schemars::JsonSchema;
use serde::Deserialize;

use super::{Answer, detached, history};
use crate::extract::{Body, Params};
use crate::state::ApiState;

/// Maximum size of a request to cancel. It holds 30,000 full ids.
const CANCEL_BYTES_MAX: usize = 2 << 20;

/// Query parameters of [`list`].
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ListParams {
    /// Only tasks in this state. A task with a non-zero exit code matches `failed` instead of
    /// `done`.
    state: Option<TaskState>,
    /// Only tasks with this name, or without a name and with this label. `*` and `?` are wildcards.
    name: Option<NamePattern>,
    /// Only the tasks of the token with this name.
    token: Option<AgentName>,
    /// Only the caller's own tasks.
    #[serde(default)]
    own: bool,
    /// Only tasks that are older than the task with this id.
    before: Option<String>,
    /// Maximum number of tasks. The default and the cap are 1,000.
    limit: Option<usize>,
}

pub(super) async fn list(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Params(params): Params<ListParams>,
) -> Answer<TaskPage> {
    let filter = TaskFilter {
        state: params.state,
        name: params.name,
        token: params.token,
        own: params.own,
    };
    let limit = params.limit.unwrap_or(TASKS_PAGE_MAX).min(TASKS_PAGE_MAX);
    Ok(Json(
        history(&state, caller)?
            .page(filter, params.before, limit)
            .await?,
    ))
}

pub(super) async fn cancel(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Body(request): Body<CancelRequest, CANCEL_BYTES_MAX>,
) -> Answer<CancelAnswer> {
    let cancelled = detached(history(&state, caller)?.cancel(request)).await??;
    Ok(Json(CancelAnswer { cancelled }))
}
