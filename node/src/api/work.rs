//! Attached programs take work and answer it.

use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use mesh30k_api::journal::ChangeKind;
use mesh30k_api::work::{
    Accepted, Beat, DoneRequest, FailRequest, Job, ReadyAnswer, STATE_BYTES_MAX, StateRequest, SuperviseAnswer,
    SuperviseRequest,
};
use mesh30k_core::attached::{LeaseId, OUTPUT_BYTES_MAX, Offer, WorkError};
use mesh30k_core::council::SeatId;
use mesh30k_ledger::types::{AgentId, Scope};
use mesh30k_runtime::clock::wall_us;
use mesh30k_runtime::supervise::spawn_blocking;

use super::bearer::{Working, token};
use super::extract::{Body, Params, Segment, Wait};
use super::problem::ApiError;
use super::routes::Routes;
use super::state::ApiState;
use crate::attached::one_line;

pub(super) fn routes() -> Routes {
    Routes::new()
        .post("/v1/work/next", next, "Wait for an agent's next job")
        .post("/v1/work/{lease}/beat", beat, "Say that the job is still worked on")
        .post("/v1/work/{lease}/ready", ready, "Hand in a result, to act at T")
        .post("/v1/work/{lease}/done", done, "Hand in a result")
        .post("/v1/work/{lease}/fail", fail, "Give a job up")
        .post("/v1/work/{lease}/state", keep_state, "Hand in the state that later jobs come with")
        .post("/v1/work/supervise", supervise, "Ask whether a resident program is to be started anew")
}

/// A body is read and left aside: until then the server would not notice that the connection breaks.
async fn next(
    State(state): State<ApiState>,
    _: Working,
    headers: HeaderMap,
    Params(wait): Params<Wait>,
    _body: aide::NoApi<axum::body::Bytes>,
) -> Result<Json<Option<Job>>, ApiError> {
    Ok(Json(state.member()?.attached.next(token(&headers), wait.duration()).await?))
}

async fn beat(
    State(state): State<ApiState>,
    Working(agent): Working,
    Segment(lease): Segment<LeaseId>,
    Body(beat): Body<Beat>,
) -> Result<Json<Accepted>, ApiError> {
    state.member()?.attached.beat(agent, lease, &beat.log)?;
    Ok(Json(Accepted {}))
}

async fn done(
    State(state): State<ApiState>,
    Working(agent): Working,
    Segment(lease): Segment<LeaseId>,
    Body(done): Body<DoneRequest>,
) -> Result<Json<Accepted>, ApiError> {
    finish(&state, agent, lease, done)?;
    Ok(Json(Accepted {}))
}

/// As [`done`], for a program that also acts at T.
async fn ready(
    State(state): State<ApiState>,
    Working(agent): Working,
    Segment(lease): Segment<LeaseId>,
    Body(done): Body<DoneRequest>,
) -> Result<Json<ReadyAnswer>, ApiError> {
    let at_us = match finish(&state, agent, lease, done)?.event {
        Some(event) => state.member()?.arrival.cue(SeatId { event: event.id, agent }).await,
        None => Some(wall_us()),
    };
    let stopped = || ApiError::conflict("the event goes on without this answer, or was called off; do not act");
    Ok(Json(ReadyAnswer { at_us: at_us.ok_or_else(stopped)? }))
}

fn finish(state: &ApiState, agent: AgentId, lease: LeaseId, done: DoneRequest) -> Result<Offer, ApiError> {
    let DoneRequest { output, usage } = done;
    let attached = &state.member()?.attached;
    if output.len() > OUTPUT_BYTES_MAX {
        let reason = format!("the output has {} bytes, at most {OUTPUT_BYTES_MAX} are taken", output.len());
        attached.finish(agent, lease, Err(WorkError::Failed { reason: reason.clone(), retry: false }))?;
        return Err(ApiError::too_large(reason));
    }
    Ok(attached.finish(agent, lease, Ok((output, usage)))?)
}

async fn fail(
    State(state): State<ApiState>,
    Working(agent): Working,
    Segment(lease): Segment<LeaseId>,
    Body(FailRequest { reason, retry }): Body<FailRequest>,
) -> Result<Json<Accepted>, ApiError> {
    state.member()?.attached.finish(agent, lease, Err(WorkError::Failed { reason: one_line(&reason), retry }))?;
    Ok(Json(Accepted {}))
}

async fn keep_state(
    State(state): State<ApiState>,
    Working(agent): Working,
    Segment(lease): Segment<LeaseId>,
    Body(request): Body<StateRequest>,
) -> Result<Json<Accepted>, ApiError> {
    let (attached, bytes) = (state.member()?.attached.clone(), request.state.len());
    if bytes > STATE_BYTES_MAX {
        return Err(ApiError::too_large(format!("the state has {bytes} bytes, at most {STATE_BYTES_MAX} are kept")));
    }
    let kept = spawn_blocking("agent-state", move || attached.keep_state(agent, lease, request.state)).await;
    let is_kept = kept.map_err(|_| ApiError::broken())?.map_err(|error| ApiError::internal(&error))?;
    Ok(Json(is_kept.then_some(Accepted {}).ok_or(WorkError::NoLease)?))
}

async fn supervise(
    State(state): State<ApiState>,
    Working(agent): Working,
    Body(SuperviseRequest { ended }): Body<SuperviseRequest>,
) -> Result<Json<SuperviseAnswer>, ApiError> {
    let member = state.member()?;
    if let Some(how) = &ended {
        let reason = format!("its program has ended ({how}) and is started again");
        member.mesh.journal().warn(ChangeKind::Failure, Scope::Agent(agent), "crashed", reason);
    }
    Ok(Json(member.attached.supervise(agent, ended.as_deref()).ok_or(WorkError::Absent)?))
}

impl From<WorkError> for ApiError {
    fn from(error: WorkError) -> Self {
        match error {
            WorkError::Absent | WorkError::Busy | WorkError::Lost => Self::unavailable(error.to_string()),
            WorkError::Failed { reason, .. } => Self::refused(reason),
            WorkError::NoLease => Self::conflict(error.to_string()),
        }
    }
}
