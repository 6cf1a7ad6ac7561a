//! Call routes: tasks that send one text to one attached agent. The MCP and OpenAI gateways use them.
//!
//! These routes keep no state. `spec` turns a request into a task, and `result` turns the task into a response.

mod result;
mod spec;

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use mesh30k_api::calls::{BudgetAnswer, CallRequest, CallRow};
use mesh30k_ledger::query;
use mesh30k_ledger::types::Hash;
use mesh30k_tasks::attached::TokenId;
use mesh30k_tasks::{Task, TaskError};
use mesh30k_tasks_core::attached::INPUT_BYTES_MAX;

use super::bearer::{Caller, SpenderAuth};
use super::extract::{Body, Params, Segment, Wait};
use super::ledger::blocking;
use super::problem::{ApiError, sentence};
use super::routes::Routes;
use super::state::ApiState;
use super::tasks::{detached, find};

type Answer<T> = Result<Json<T>, ApiError>;

pub(super) fn routes() -> Routes {
    Routes::new()
        .post("/v1/calls", call, "Submit a task that sends one text to an attached agent")
        .get("/v1/calls/{id}", show, "Get a call's answer and bill, or wait for them")
        .get("/v1/budget", budget, "Get this token's spending limit and spending")
}

async fn call(
    State(state): State<ApiState>,
    SpenderAuth(token): SpenderAuth,
    Body(request): Body<CallRequest>,
) -> Answer<CallRow> {
    let bytes = request.input.len();
    if bytes > INPUT_BYTES_MAX {
        return Err(ApiError::too_large(format!("the input has {bytes} bytes, but the limit is {INPUT_BYTES_MAX}")));
    }
    let (id, part_name) = (spec::task_id(token, request.request_id.as_deref())?, spec::part_name(&request));
    let earlier = || find(&state, Caller::Spender(token), &id.to_string());
    let task = match earlier() {
        Ok(task) => task,
        // Submitting can fail because a concurrent request with the same id was first.
        Err(_) => submit(&state, token, id, request).await.or_else(|error| earlier().map_err(|_| error))?,
    };
    if task.parts().iter().any(|part| part.name != part_name) {
        return Err(ApiError::conflict("this request id belongs to another request; use a new one"));
    }
    result::wait(&task, Duration::ZERO).await.map(Json)
}

async fn submit(state: &ApiState, token: TokenId, id: Hash, request: CallRequest) -> Result<Task, ApiError> {
    let (member, spec) = (state.member()?, spec::build(state, id, &request).await?);
    // Without this check, a token that cannot pay could still fill the blob store with inputs.
    state
        .tokens()
        .check_room(token, member.tasks.token_charge(spec.options.max_cost_uftns.unwrap_or_default()))
        .map_err(TaskError::from)?;
    let (tasks, blobs, me) = (member.tasks.clone(), member.blobs.clone(), member.mesh.me());
    let stored = blocking(move || blobs.put(me, request.input.as_bytes())).await?;
    let input =
        stored.map_err(|error| ApiError::unavailable(format!("cannot store the input: {}", sentence(&error))))?;
    let submitted = detached(async move {
        // Prevents eviction until the task holds its own lease.
        let _input = input;
        tasks.submit(spec, Some(token)).await
    });
    Ok(submitted.await??)
}

async fn show(
    State(state): State<ApiState>,
    SpenderAuth(token): SpenderAuth,
    Segment(id): Segment<Hash>,
    Params(wait): Params<Wait>,
) -> Answer<CallRow> {
    let task = find(&state, Caller::Spender(token), &id.to_string())?;
    result::wait(&task, wait.duration()).await.map(Json)
}

async fn budget(State(state): State<ApiState>, SpenderAuth(token): SpenderAuth) -> Answer<BudgetAnswer> {
    let member = state.member()?;
    let row = state.tokens().row(token).ok_or_else(|| ApiError::unauthorized("this token was revoked"))?;
    let account = member.tasks.account();
    let held = state.ledger().read(|state| query::account(state, &account));
    let balance_uftns = held.map_err(|error| ApiError::internal(&error))?.unwrap_or_default().balance;
    Ok(Json(BudgetAnswer { account, balance_uftns, limit_uftns: row.limit_uftns, spent_uftns: row.spent_uftns }))
}
