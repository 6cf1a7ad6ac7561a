//! Call routes: tasks that send one text to an attached agent, or run one program. The MCP server
//! and attached agents use them.
//!
//! These routes keep no state. `spec` and `program` turn a request into a task, `nested` ties it to
//! the call of the agent that made it, and `result` turns the task into a response.

mod nested;
mod pinned;
mod program;
mod result;
mod spec;

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use mesh30k_agents::ParentCall;
use mesh30k_api::calls::{BudgetAnswer, CALL_BYTES_MAX, CallRequest, CallRow};
use mesh30k_api::models::{ModelParams, ModelRow};
use mesh30k_api::routes;
use mesh30k_api::tasks::Program;
use mesh30k_api::wait::Wait;
use mesh30k_home::tokens::{TokenError, TokenId};
use mesh30k_ledger::types::Hash;
use mesh30k_runtime::supervise::spawn;
use mesh30k_tasks::{Task, TaskError};
use mesh30k_types::caller::Caller;

pub(crate) use self::pinned::call_pinned;
use self::spec::Work;
use crate::http::bearer::PayerAuth;
use crate::http::extract::{Body, Params, Segment};
use crate::http::problem::ApiError;
use crate::ledger::blocking;
use crate::routes::Routes;
use crate::state::ApiState;
use crate::tasks::{detached, find};

type Answer<T> = Result<Json<T>, ApiError>;

/// A call that has no task yet.
struct NewCall {
    id: Hash,
    token: TokenId,
    work: Work,
    timeout_ms: Option<u64>,
    parent: Option<ParentCall>,
}

pub(crate) fn routes() -> Routes {
    Routes::new()
        .route(routes::START_CALL, call)
        .route(routes::CALL, show)
        .route(routes::MODEL_SERVERS, models)
        .route(routes::BUDGET, budget)
}

async fn call(
    State(state): State<ApiState>,
    PayerAuth { token, agent }: PayerAuth,
    Body(request): Body<CallRequest, CALL_BYTES_MAX>,
) -> Answer<CallRow> {
    let parent = match (agent, request.lease) {
        (Some(agent), Some(lease)) => Some(state.member()?.attached.parent_call(agent, lease)?),
        (Some(_), None) => {
            return Err(ApiError::bad_request(
                "an agent can make calls only while it answers one; send `lease`",
            ));
        }
        (None, Some(_)) => {
            return Err(ApiError::bad_request(
                "`lease` needs the token of the agent that holds it",
            ));
        }
        (None, None) => None,
    };

    // The task id is derived from the request id, so a repeated request finds its earlier task.
    let earlier = |id: Hash| find(&state, Caller::Token(token), &id.to_string()).ok();
    let id = match parent.as_ref().map(|parent| parent.key) {
        None => spec::task_id(token, request.request_id.as_deref())?,
        Some(None) => spec::task_id(token, None)?,
        Some(Some(key)) => nested::task_id(
            spec::task_id(token, request.request_id.as_deref())?,
            key,
            earlier,
        ),
    };

    let timeout_ms = request.timeout_ms;
    let work = blocking(move || Work::new(request)).await??;
    let part_name = work.part_name();
    let task = match earlier(id) {
        Some(task) => task,
        // Submitting can fail because a concurrent request with the same id was first.
        None => {
            let submission = submit(
                state.clone(),
                NewCall {
                    id,
                    token,
                    work,
                    timeout_ms,
                    parent,
                },
            );
            let submitted = detached(submission).await?;
            submitted.or_else(|error| earlier(id).ok_or(error))?
        }
    };

    if task.part(0).is_some_and(|part| part.name != part_name) {
        return Err(ApiError::conflict(
            "this request id belongs to another request; use a new one",
        ));
    }
    result::wait(&task, Duration::ZERO).await.map(Json)
}

async fn submit(
    state: ApiState,
    NewCall {
        id,
        token,
        work,
        timeout_ms,
        parent,
    }: NewCall,
) -> Result<Task, ApiError> {
    let is_nested = parent.is_some();
    let mut new = work.into_task(&state, id, Caller::Token(token)).await?;
    new.has_free_fallback = has_free_fallback(&state, &new.spec.program, is_nested)?;
    let options = &mut new.spec.options;
    options.timeout_ms = options.timeout_ms.into_iter().chain(timeout_ms).min();
    if let Some(parent) = &parent {
        nested::inherit(options, parent)?;
    }

    let task = state
        .member()?
        .tasks
        .submit(new)
        .await
        .map_err(|error| refusal(error, is_nested))?;

    if let Some(parent) = parent {
        spawn("nested-call", nested::cancel_with(parent, task.clone()));
    }
    Ok(task)
}

/// Returns whether a caller that cannot pay may use this node for free: its sandbox, or its agents
/// in a nested call.
fn has_free_fallback(
    state: &ApiState,
    program: &Program,
    is_nested: bool,
) -> Result<bool, ApiError> {
    let Program::Agent(query) = program else {
        return Ok(true);
    };
    let mut own = state
        .member()?
        .attached
        .callable_rows()
        .into_iter()
        .filter(|row| query.owner.is_none_or(|it| it == row.owner));
    Ok(is_nested && own.any(|row| row.is_present && query.matches(row.name, row.skill)))
}

/// Converts a refused task to an API error. For a nested call, the advice names the agent's
/// spending limit instead of the token's.
fn refusal(error: TaskError, is_nested: bool) -> ApiError {
    let advice =
        "its owner sets the limit with `mesh30k agent attach --spend FTNS`, or `spend=` in Python";
    match error {
        TaskError::Token(TokenError::Limit { name, wanted, left }) if is_nested => {
            ApiError::refused(format!(
                "this call may cost {wanted}, but agent {name} has only {left} left to spend; \
                 {advice}"
            ))
        }
        TaskError::Token(TokenError::Unknown) if is_nested => ApiError::refused(format!(
            "this call is not free, and the calling agent may not spend; {advice}"
        )),
        error => error.into(),
    }
}

async fn show(
    State(state): State<ApiState>,
    PayerAuth { token, .. }: PayerAuth,
    Segment(id): Segment<Hash>,
    Params(wait): Params<Wait>,
) -> Answer<CallRow> {
    let task = find(&state, Caller::Token(token), &id.to_string())?;
    result::wait(&task, wait.duration()).await.map(Json)
}

async fn models(
    State(state): State<ApiState>,
    Params(params): Params<ModelParams>,
) -> Answer<Vec<ModelRow>> {
    let models = state.member()?.gateway.models();
    Ok(Json(if params.all {
        models.list_with_failing().await
    } else {
        models.list().await
    }))
}

async fn budget(
    State(state): State<ApiState>,
    PayerAuth { token, .. }: PayerAuth,
) -> Answer<BudgetAnswer> {
    let row = state
        .tokens()
        .row(token)
        .ok_or_else(|| ApiError::unauthorized("this token was revoked"))?;
    let account = state.member()?.tasks.account();
    let balance_uftns = spec::balance(&state)?;
    Ok(Json(BudgetAnswer {
        account,
        balance_uftns,
        limit_uftns: row.limit_uftns,
        spent_uftns: row.spent_uftns,
    }))
}
