//! Routes to attach, test, inspect and detach agents. They require the owner token.

use axum::Json;
use axum::extract::State;
use mesh30k_api::agents::{AttachAnswer, AttachedRow, CheckpointRow, Declaration, LogRow, TrialAnswer, TrialRequest};
use mesh30k_api::work::Accepted;
use mesh30k_ledger::types::{Hash, Uftns};
use mesh30k_tasks::attached::AttachError;
use mesh30k_tasks_core::attached::{Offer, OfferKind, Usage};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::skill::Skill;

use super::bearer::Owner;
use super::extract::{Body, Segment};
use super::problem::{ApiError, sentence};
use super::routes::Routes;
use super::state::ApiState;

type Answer<T> = Result<Json<T>, ApiError>;

pub(super) fn routes() -> Routes {
    Routes::new()
        .get("/v1/agents", list, "List attached agents")
        .post("/v1/agents", attach, "Attach an agent")
        .get("/v1/agents/{name}", show, "Get an attached agent")
        .get("/v1/agents/{name}/logs", logs, "Get an agent's recent log entries")
        .post("/v1/agents/{name}/trial", trial, "Run an unpaid test job on an agent")
        .post("/v1/agents/{name}/detach", detach, "Detach an agent")
        .post("/v1/agents/{name}/forget", forget, "Detach an agent and delete its state")
        .get("/v1/checkpoints", checkpoints, "List agent checkpoints and their replicas")
}

async fn attach(State(state): State<ApiState>, _: Owner, Body(declared): Body<Declaration>) -> Answer<AttachAnswer> {
    state.member()?.attach_service.attach(declared).await.map(Json).map_err(|error| match error {
        AttachError::Taken(_) => ApiError::conflict(sentence(&error)),
        AttachError::OutOfRange { .. } => ApiError::bad_request(sentence(&error)),
        AttachError::Registration(_) => ApiError::refused(sentence(&error)),
        AttachError::State(_) | AttachError::Token(_) | AttachError::File(_) => ApiError::internal(&error),
    })
}

async fn list(State(state): State<ApiState>, _: Owner) -> Answer<Vec<AttachedRow>> {
    Ok(Json(state.member()?.attached.rows()))
}

async fn show(State(state): State<ApiState>, _: Owner, Segment(name): Segment<AgentName>) -> Answer<AttachedRow> {
    named(&state, name).map(Json)
}

async fn logs(State(state): State<ApiState>, _: Owner, Segment(name): Segment<AgentName>) -> Answer<Vec<LogRow>> {
    Ok(Json(state.member()?.attached.log(named(&state, name)?.agent)))
}

async fn trial(
    State(state): State<ApiState>,
    _: Owner,
    Segment(name): Segment<AgentName>,
    Body(TrialRequest { input }): Body<TrialRequest>,
) -> Answer<TrialAnswer> {
    let (row, input_bytes) = (named(&state, name)?, input.len());
    let offer = Offer::new(OfferKind::Trial, Hash::of(&input), input);
    let done = state.member()?.attached.offer(row.agent, offer)?.outcome().await?;
    let usage = (row.skill == Skill::Infer).then(|| Usage::plausible(done.usage, input_bytes, done.output.len()));
    let price_uftns = usage.map_or(row.price_uftns, |usage| Uftns(usage.cost_uftns(row.price_uftns.0)));
    Ok(Json(TrialAnswer { output: done.output, wall_us: done.wall_us, price_uftns }))
}

async fn detach(State(state): State<ApiState>, _: Owner, Segment(name): Segment<AgentName>) -> Answer<Accepted> {
    named(&state, name)?;
    state.member()?.attach_service.detach(name).await.map_err(|error| ApiError::internal(&error))?;
    Ok(Json(Accepted {}))
}

async fn forget(State(state): State<ApiState>, _: Owner, Segment(name): Segment<AgentName>) -> Answer<Accepted> {
    let was_known = state.member()?.attach_service.forget(name).await.map_err(|error| ApiError::internal(&error))?;
    let unknown =
        || ApiError::not_found(format!("this node has no data for agent {name}; see `mesh30k agent checkpoints`"));
    was_known.then_some(Json(Accepted {})).ok_or_else(unknown)
}

async fn checkpoints(State(state): State<ApiState>, _: Owner) -> Answer<Vec<CheckpointRow>> {
    Ok(Json(state.member()?.attached.checkpoints().rows()))
}

fn named(state: &ApiState, name: AgentName) -> Result<AttachedRow, ApiError> {
    let row = state.member()?.attached.rows().into_iter().find(|row| row.name == name);
    row.ok_or_else(|| ApiError::not_found(format!("no agent {name} is attached here; see `mesh30k agent list`")))
}
