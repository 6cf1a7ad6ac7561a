//! Routes to attach, test, inspect and detach agents. They require the owner token.
//!
//! Callers find agents through [`search`], and use them through [`calls`]. Programs get their work
//! through [`work`], and people through [`reviews`].

pub(crate) mod calls;
mod reviews;
pub(crate) mod search;
pub(crate) mod work;

use axum::Json;
use axum::extract::State;
use mesh30k_agents::{AttachError, Origin};
use mesh30k_agents_core::{Offer, OfferKind, Tool, Usage};
use mesh30k_api::agents::{
    AttachAnswer, AttachedRow, CheckpointRow, ContextParams, ContextRow, Declaration, GroupAnswer,
    GroupDeclaration, LogRow, SavedRow, TrialAnswer, TrialParams, TrialRequest,
};
use mesh30k_api::earnings::AgentEarnings;
use mesh30k_api::routes;
use mesh30k_api::work::Accepted;
use mesh30k_ledger::types::{AgentId, Hash, Skill, Uftns};
use mesh30k_tasks_core::order::call_price;
use mesh30k_types::agent_name::AgentName;

use super::routes::Routes;
use super::state::ApiState;
use crate::http::extract::{Body, Params, Segment};
use crate::http::problem::{ApiError, sentence};

type Answer<T> = Result<Json<T>, ApiError>;

pub(super) fn routes() -> Routes {
    Routes::new()
        .route(routes::AGENTS, list)
        .route(routes::ATTACH_AGENT, attach)
        .route(routes::ATTACH_GROUP, attach_group)
        .route(routes::AGENT, show)
        .route(routes::AGENT_LOG, log)
        .route(routes::AGENT_EARNINGS, earnings)
        .route(routes::TRY_AGENT, trial)
        .route(routes::SET_AGENT_TOOLS, set_tools)
        .route(routes::DETACH_AGENT, detach)
        .route(routes::FORGET_AGENT, forget)
        .route(routes::SAVED_AGENTS, saved)
        .route(routes::CHECKPOINTS, checkpoints)
        .route(routes::CONTEXTS, contexts)
        .merge(reviews::routes())
}

async fn attach(
    State(state): State<ApiState>,
    Body(mut declared): Body<Declaration>,
) -> Answer<AttachAnswer> {
    declared.complete(state.ledger().reader().genesis().kind());
    let member = state.member()?;
    let service = &member.attach_service;
    let name = declared.name;
    let limit = declared.spend_uftns;
    let attached = service
        .attach(&member.mesh, declared)
        .await
        .map_err(refusal)?;
    if let Err(error) = state.tokens().set_agent_limit(name, limit) {
        service
            .detach(name)
            .await
            .map_err(|error| ApiError::internal(&error))?;
        return Err(error.into());
    }
    publish_or_detach(&state, &[attached.agent], &attached.token).await?;
    Ok(Json(attached))
}

async fn attach_group(
    State(state): State<ApiState>,
    Body(mut group): Body<GroupDeclaration>,
) -> Answer<GroupAnswer> {
    for declared in &mut group.agents {
        declared.complete(state.ledger().reader().genesis().kind());
    }
    let member = state.member()?;
    let service = &member.attach_service;
    let names: Vec<AgentName> = group.agents.iter().map(|declared| declared.name).collect();
    let attached = service
        .attach_group(&member.mesh, group.agents)
        .await
        .map_err(refusal)?;

    // An earlier agent with one of these names may have had a spending limit.
    for name in names {
        if let Err(error) = state.tokens().set_agent_limit(name, Uftns::ZERO) {
            service
                .detach_token(&attached.token)
                .await
                .map_err(|error| ApiError::internal(&error))?;
            return Err(error.into());
        }
    }

    publish_or_detach(&state, &attached.agents, &attached.token).await?;
    Ok(Json(attached))
}

async fn publish_or_detach(
    state: &ApiState,
    agents: &[AgentId],
    token: &str,
) -> Result<(), ApiError> {
    let member = state.member()?;
    let published = member
        .attach_service
        .await_selectable(&member.mesh, agents)
        .await;
    if published.is_err() {
        member
            .attach_service
            .detach_token(token)
            .await
            .map_err(|error| ApiError::internal(&error))?;
    }
    published.map_err(refusal)
}

async fn set_tools(
    State(state): State<ApiState>,
    Segment(name): Segment<AgentName>,
    Body(tools): Body<Vec<Tool>>,
) -> Answer<Accepted> {
    state
        .member()?
        .attach_service
        .set_tools(named(&state, name)?.agent, tools)
        .await
        .map_err(refusal)?;
    Ok(Json(Accepted {}))
}

fn refusal(error: AttachError) -> ApiError {
    match error {
        AttachError::Taken(_) => ApiError::conflict(sentence(&error)),
        AttachError::OutOfRange { .. }
        | AttachError::ModelName(_)
        | AttachError::ChecksItself(_)
        | AttachError::CannotSubscribe(_)
        | AttachError::NotSubscribed(_)
        | AttachError::SkillWithoutSlots { .. }
        | AttachError::Duplicate(_)
        | AttachError::SpendsForAnyone(_)
        | AttachError::NotForGroup(_) => ApiError::bad_request(sentence(&error)),
        AttachError::Registration(_) => ApiError::refused(sentence(&error)),
        AttachError::State(_) | AttachError::Token(_) | AttachError::File(_) => {
            ApiError::internal(&error)
        }
    }
}

async fn contexts(
    State(state): State<ApiState>,
    Params(params): Params<ContextParams>,
) -> Answer<Vec<ContextRow>> {
    let rows = state.member()?.tasks.contexts(params.node).await;
    rows.map(Json).map_err(|failure| {
        ApiError::refused(format!("cannot ask the node for its contexts: {failure}"))
    })
}

async fn list(State(state): State<ApiState>) -> Answer<Vec<AttachedRow>> {
    Ok(Json(state.member()?.attached.rows()))
}

async fn show(
    State(state): State<ApiState>,
    Segment(name): Segment<AgentName>,
) -> Answer<AttachedRow> {
    named(&state, name).map(Json)
}

async fn saved(State(state): State<ApiState>) -> Answer<Vec<SavedRow>> {
    saved_rows(&state).map(Json)
}

/// Returns the log of an attached, detached or saved agent, given its name or id. Every id is also
/// a valid name, and a matching name takes precedence.
async fn log(
    State(state): State<ApiState>,
    Segment(name): Segment<AgentName>,
) -> Answer<Vec<LogRow>> {
    let attached = &state.member()?.attached;
    let current = attached.rows();
    let checkpoints = attached.checkpoints().rows();
    let current = current.iter().map(|row| (row.agent, Some(row.name)));
    let agents: Vec<_> = current
        .chain(checkpoints.iter().map(|row| (row.agent, row.name)))
        .collect();

    let by_id = || {
        agents
            .iter()
            .find(|(agent, _)| agent.to_string() == name.as_str())
    };
    let agent = agents
        .iter()
        .find(|(_, called)| *called == Some(name))
        .or_else(by_id)
        .map(|(agent, _)| *agent);
    let saved = state
        .member()?
        .saved
        .rows()
        .into_iter()
        .find(|row| row.name == name);

    let mut lines = match agent {
        Some(agent) if attached.row(agent).is_some() => attached.log(agent),
        Some(agent) => attached.saved_log(agent),
        None if saved.is_some() => Vec::new(),
        None => return Err(unknown(name)),
    };

    if let Some(SavedRow {
        failure: Some(reason),
        failed_at: Some(since),
        ..
    }) = saved
    {
        lines.push(LogRow {
            at: since,
            text: format!("stopped: {reason}"),
        });
        lines.sort_by_key(|line| line.at);
    }
    Ok(Json(lines))
}

async fn earnings(
    State(state): State<ApiState>,
    Segment(name): Segment<AgentName>,
) -> Answer<AgentEarnings> {
    super::live::agent_earnings(&state, named(&state, name)?.agent)
        .await
        .map(Json)
}

async fn trial(
    State(state): State<ApiState>,
    Segment(name): Segment<AgentName>,
    Params(params): Params<TrialParams>,
    Body(TrialRequest { input }): Body<TrialRequest>,
) -> Answer<TrialAnswer> {
    let row = named(&state, name)?;
    let input_bytes = input.len();
    let offer = Offer::new(OfferKind::Trial, Hash::of(&input), input);
    let origin = if params.save_state {
        Origin::Owner
    } else {
        Origin::Trial
    };

    let done = state
        .member()?
        .attached
        .offer(row.agent, offer, origin)?
        .outcome()
        .await?;

    let usage = (row.skill == Skill::Infer)
        .then(|| Usage::plausible(done.usage, input_bytes, done.output.len()));
    let price_uftns = call_price(row.skill, row.price_uftns, usage);
    Ok(Json(TrialAnswer {
        output: done.output,
        wall_us: done.wall_us,
        price_uftns,
    }))
}

async fn detach(
    State(state): State<ApiState>,
    Segment(name): Segment<AgentName>,
) -> Answer<Accepted> {
    if state.member()?.serving.serves(name) {
        return Err(ApiError::conflict(format!(
            "{name} is a model that this node serves; run `mesh30k model serve` with the names of \
             the others, or `mesh30k model stop`"
        )));
    }
    if !state
        .member()?
        .saved
        .remove(name)
        .map_err(|error| ApiError::internal(&error))?
    {
        named(&state, name)?;
    }
    state
        .member()?
        .attach_service
        .detach(name)
        .await
        .map_err(|error| ApiError::internal(&error))?;
    Ok(Json(Accepted {}))
}

async fn forget(
    State(state): State<ApiState>,
    Segment(name): Segment<AgentName>,
) -> Answer<Accepted> {
    let was_saved = state
        .member()?
        .saved
        .remove(name)
        .map_err(|error| ApiError::internal(&error))?;
    let was_known = state
        .member()?
        .attach_service
        .forget(name)
        .await
        .map_err(|error| ApiError::internal(&error))?;
    if !was_known && !was_saved {
        let detail =
            format!("this node has no data for agent {name}; see `mesh30k agent checkpoints`");
        return Err(ApiError::not_found(detail));
    }
    Ok(Json(Accepted {}))
}

async fn checkpoints(State(state): State<ApiState>) -> Answer<Vec<CheckpointRow>> {
    Ok(Json(state.member()?.attached.checkpoints().rows()))
}

fn named(state: &ApiState, name: AgentName) -> Result<AttachedRow, ApiError> {
    let row = state
        .member()?
        .attached
        .rows()
        .into_iter()
        .find(|row| row.name == name);
    row.ok_or_else(|| unknown(name))
}

fn unknown(name: AgentName) -> ApiError {
    ApiError::not_found(format!(
        "no agent {name} is attached here; see `mesh30k agent list`"
    ))
}

/// Returns the saved agents. An agent that has attached again shows no failure, unless its resident
/// program is failing.
fn saved_rows(state: &ApiState) -> Result<Vec<SavedRow>, ApiError> {
    let attached = state.member()?.attached.rows();
    let mut rows = state.member()?.saved.rows();
    for row in rows.iter_mut().filter(|row| row.is_running) {
        if let Some(current) = attached.iter().find(|current| {
            current.name == row.name && (current.is_present || current.failure.is_some())
        }) {
            row.failure = current.failure.clone();
            row.failed_at = None;
        }
    }
    Ok(rows)
}
