//! Calls to the agent of a conversation, which is pinned to one node because it keeps its state
//! there.

use std::time::Duration;

use mesh30k_api::calls::{AgentAddress, CallRequest, CallState, OwnerList};
use mesh30k_models::conversation::{AgentCall, AgentReply};
use mesh30k_tasks::{Task, TaskError};

use super::result;
use super::spec::Work;
use crate::http::problem::ApiError;
use crate::ledger::blocking;
use crate::state::ApiState;

const POLL: Duration = Duration::from_secs(20);

/// Runs one turn as a task, or waits for the task of an earlier attempt. The task's timeout bounds
/// the wait.
pub(crate) async fn call_pinned(state: &ApiState, call: AgentCall) -> Result<AgentReply, ApiError> {
    let name = call.name.clone();
    let host = call.host;
    let explain = |mut error: ApiError| {
        if let Some(host) = host {
            error.0.detail = format!(
                "agent {name} on node {host}, which has this conversation's state, did not answer: \
                 {}. Retry when it is back, or move the conversation without that state: \
                 `mesh30k chat move NAME --agent {name} --host NODE`",
                error.0.detail
            );
        }
        error
    };

    let task = match state
        .member()?
        .tasks
        .history(call.caller)
        .task(&call.id.to_string())
    {
        Err(TaskError::NotFound(_)) => submit(state, call).await.map_err(explain)?,
        found => found?,
    };

    let result = loop {
        match result::wait(&task, POLL).await?.state {
            CallState::Working => {}
            CallState::Failed {
                failure_code,
                reason,
            } => {
                return Err(explain(ApiError::refused(reason).with_code(failure_code)));
            }
            CallState::Done(result) => break result,
        }
    };

    let run = task
        .part(0)
        .and_then(|part| part.result?.run)
        .ok_or_else(ApiError::broken)?;
    Ok(AgentReply {
        output: result.output,
        host: run.host,
        cost_uftns: result.bill.cost_uftns,
    })
}

async fn submit(
    state: &ApiState,
    AgentCall {
        id,
        name,
        host,
        input,
        caller,
    }: AgentCall,
) -> Result<Task, ApiError> {
    let roster = state.ledger().reader().roster();
    // Name the owner. Otherwise an agent with the same name on this node would be preferred.
    let owner = host.and_then(|host| roster.nodes.get(&host));
    let owners = name
        .owners
        .or(owner.map(|node| OwnerList::only(node.record.account)));
    let request = CallRequest {
        agent: Some(AgentAddress {
            name: name.name,
            owners,
        }),
        input,
        ..CallRequest::default()
    };

    let work = blocking(move || Work::new(request)).await??;
    let mut new = work.into_task(state, id, caller).await?;
    new.spec.options.hosts = Vec::from_iter(host);
    Ok(state.member()?.tasks.submit(new).await?)
}
