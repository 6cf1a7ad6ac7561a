//! Call routes for attached programs.

mod events;

use std::num::NonZeroU8;

use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use mesh30k_agents::{Chunk, one_line};
use mesh30k_agents_core::{LeaseId, OUTPUT_BYTES_MAX, WorkError, payload};
use mesh30k_api::event_log::ChangeKind;
use mesh30k_api::routes;
use mesh30k_api::start_barrier::{StartReport, StartWindow};
use mesh30k_api::wait::Wait;
use mesh30k_api::work::{
    Accepted, ChunkRequest, DoneRequest, FailRequest, HeartbeatRequest, LeasedCall, ModelReport,
    STATE_BYTES_MAX, STDERR_BYTES_MAX, StateRequest, SuperviseAnswer, SuperviseRequest,
};
use mesh30k_ledger::types::{Scope, is_unprintable};
use mesh30k_runtime::clock::system_ahead_us;
use mesh30k_runtime::supervise::spawn_blocking;

use crate::http::bearer::{AgentAuth, token};
use crate::http::extract::{Body, Params, Segment, UnusedBody};
use crate::http::problem::ApiError;
use crate::routes::Routes;
use crate::state::ApiState;

pub(crate) fn routes() -> Routes {
    Routes::new()
        .route(routes::NEXT_CALL, next)
        .route(routes::WORK_HEARTBEAT, beat)
        .route(routes::WORK_READY, ready)
        .route(routes::WORK_STARTED, started)
        .route(routes::WORK_CHUNK, chunk)
        .route(routes::WORK_DONE, done)
        .route(routes::WORK_FAIL, fail)
        .route(routes::WORK_STATE, save_state)
        .route(routes::NEXT_NOTICES, events::next)
        .route(routes::REPORT_EVENTS, events::report)
        .route(routes::SUPERVISE, supervise)
        .route(routes::REPORT_MODEL, report_model)
        .route(routes::WORK_DETACH, detach)
}

/// Long-polls for the next call. The request body is unused but must be read. Otherwise the server
/// could not detect a client disconnect.
async fn next(
    State(state): State<ApiState>,
    _: AgentAuth,
    headers: HeaderMap,
    Params(wait): Params<Wait>,
    _: UnusedBody,
) -> Result<Json<Option<LeasedCall>>, ApiError> {
    let mut call = state
        .member()?
        .attached
        .next(token(&headers), wait.duration())
        .await?;
    // Convert the deadline to the system clock, because that is the clock that programs read.
    if let Some(deadline) = call.as_mut().and_then(|call| call.offer.deadline.as_mut()) {
        deadline.0 = deadline.0.saturating_add_signed(system_ahead_us() / 1_000);
    }
    Ok(Json(call))
}

async fn beat(
    State(state): State<ApiState>,
    AgentAuth(agent): AgentAuth,
    Segment(lease): Segment<LeaseId>,
    Body(beat): Body<HeartbeatRequest>,
) -> Result<Json<Accepted>, ApiError> {
    state.member()?.attached.beat(agent, lease, &beat.log)?;
    Ok(Json(Accepted {}))
}

/// Long-polls for the start time. Like [`next`], it reads the unused body.
async fn ready(
    State(state): State<ApiState>,
    AgentAuth(agent): AgentAuth,
    Segment(lease): Segment<LeaseId>,
    Params(wait): Params<Wait>,
    _: UnusedBody,
) -> Result<Json<Option<StartWindow>>, ApiError> {
    Ok(Json(
        state
            .member()?
            .attached
            .hold(agent, lease, wait.duration())
            .await?,
    ))
}

async fn started(
    State(state): State<ApiState>,
    AgentAuth(agent): AgentAuth,
    Segment(lease): Segment<LeaseId>,
    Body(report): Body<StartReport>,
) -> Result<Json<Accepted>, ApiError> {
    state
        .member()?
        .attached
        .note_started(agent, lease, report.started_us)?;
    Ok(Json(Accepted {}))
}

async fn chunk(
    State(state): State<ApiState>,
    AgentAuth(agent): AgentAuth,
    Segment(lease): Segment<LeaseId>,
    Body(ChunkRequest {
        head,
        output,
        output_base64,
    }): Body<ChunkRequest>,
) -> Result<Json<Accepted>, ApiError> {
    let bytes = payload::from_fields("output", output, output_base64);
    let bytes = bytes.map_err(|error| ApiError::bad_request(error.to_string()))?;
    state
        .member()?
        .attached
        .add_chunk(
            agent,
            lease,
            Chunk {
                head,
                file: None,
                listing: None,
                bytes,
            },
        )
        .await?;
    Ok(Json(Accepted {}))
}

async fn done(
    State(state): State<ApiState>,
    AgentAuth(agent): AgentAuth,
    Segment(lease): Segment<LeaseId>,
    Body(done): Body<DoneRequest>,
) -> Result<Json<Accepted>, ApiError> {
    let DoneRequest {
        output,
        usage,
        stderr,
    } = done;

    let attached = &state.member()?.attached;
    let output = attached.with_collected(agent, lease, output);
    if output.len() > OUTPUT_BYTES_MAX {
        let reason = format!(
            "the output has {} bytes; the limit is {OUTPUT_BYTES_MAX}",
            output.len()
        );
        attached.finish(
            agent,
            lease,
            Err(WorkError::Failed {
                reason: reason.clone(),
                retry: false,
                exit_code: None,
            }),
        )?;
        return Err(ApiError::too_large(reason));
    }

    attached.set_other_stream(agent, lease, log_tail(&stderr));
    attached.finish(agent, lease, Ok((output, usage)))?;
    Ok(Json(Accepted {}))
}

async fn fail(
    State(state): State<ApiState>,
    AgentAuth(agent): AgentAuth,
    Segment(lease): Segment<LeaseId>,
    Body(FailRequest {
        reason,
        retry,
        exit_code,
        stdout,
    }): Body<FailRequest>,
) -> Result<Json<Accepted>, ApiError> {
    let reason = if exit_code.is_some() {
        log_tail(&reason)
    } else {
        one_line(&reason)
    };
    let failed = WorkError::Failed {
        reason,
        retry,
        exit_code: exit_code.map(NonZeroU8::get),
    };
    let attached = &state.member()?.attached;
    attached.set_other_stream(agent, lease, log_tail(&stdout));
    attached.finish(agent, lease, Err(failed))?;
    Ok(Json(Accepted {}))
}

/// Returns the end of a program's stream. Replaces control characters with spaces, except for
/// newlines and tabs.
fn log_tail(text: &str) -> String {
    let start = (text.len().saturating_sub(STDERR_BYTES_MAX)..text.len())
        .find(|at| text.is_char_boundary(*at));
    let tail = start
        .and_then(|start| text.get(start..))
        .unwrap_or_default();
    tail.replace(
        |letter: char| is_unprintable(letter) && !matches!(letter, '\n' | '\t'),
        " ",
    )
}

async fn save_state(
    State(state): State<ApiState>,
    AgentAuth(agent): AgentAuth,
    Segment(lease): Segment<LeaseId>,
    Body(request): Body<StateRequest>,
) -> Result<Json<Accepted>, ApiError> {
    let attached = state.member()?.attached.clone();
    let bytes = request.state.len();
    if bytes > STATE_BYTES_MAX {
        return Err(ApiError::too_large(format!(
            "the state has {bytes} bytes; the limit is {STATE_BYTES_MAX}"
        )));
    }

    let saved = spawn_blocking("agent-state", move || {
        attached.save_state(agent, lease, request.state)
    })
    .await;
    let is_saved = saved
        .map_err(|_| ApiError::broken())?
        .map_err(|error| ApiError::internal(&error))?;
    if !is_saved {
        return Err(WorkError::NoLease.into());
    }
    Ok(Json(Accepted {}))
}

async fn supervise(
    State(state): State<ApiState>,
    AgentAuth(agent): AgentAuth,
    Body(SuperviseRequest { ended, log }): Body<SuperviseRequest>,
) -> Result<Json<SuperviseAnswer>, ApiError> {
    let member = state.member()?;
    if let Some(exit) = &ended {
        let reason = format!("the agent's program exited ({exit}) and is being restarted");
        member
            .mesh
            .journal()
            .warn(ChangeKind::Failure, Scope::Agent(agent), "crashed", reason);
    }
    Ok(Json(
        member
            .attached
            .supervise(agent, ended.as_deref(), &log)
            .ok_or(WorkError::Absent)?,
    ))
}

async fn report_model(
    State(state): State<ApiState>,
    AgentAuth(agent): AgentAuth,
    Body(report): Body<ModelReport>,
) -> Result<Json<Accepted>, ApiError> {
    state.member()?.attached.report_model(agent, report);
    Ok(Json(Accepted {}))
}

/// Detaches the calling agent. Unlike the owner's route, it keeps a saved definition.
async fn detach(
    State(state): State<ApiState>,
    _: AgentAuth,
    headers: HeaderMap,
) -> Result<Json<Accepted>, ApiError> {
    state
        .member()?
        .attach_service
        .detach_token(token(&headers))
        .await
        .map_err(|error| ApiError::internal(&error))?;
    Ok(Json(Accepted {}))
}

impl From<WorkError> for ApiError {
    fn from(error: WorkError) -> Self {
        match error {
            WorkError::Absent | WorkError::Busy | WorkError::BreakerOpen | WorkError::Lost => {
                Self::unavailable(error.to_string())
            }
            WorkError::Failed { .. } | WorkError::Blocked(_) => Self::refused(error.to_string()),
            WorkError::NoLease => Self::conflict(error.to_string()),
        }
    }
}
