//! Event routes: plan, start and report.

use axum::Json;
use axum::extract::State;
use mesh30k_api::events::{EventAccepted, EventReport, GatherAnswer, PlanAnswer, PlanRequest, Until};
use mesh30k_api::transactions::HexBody;
use mesh30k_arrival::{Admission, EventError};
use mesh30k_arrival_core::event::{
    DEFAULT_READY_PPM, DEFAULT_WINDOW_US, EventId, GatherRequest, InvalidEvent, MAX_NAMED_AGENTS, MAX_PAYLOAD_LEN,
    SignedEvent,
};
use mesh30k_ledger::codec::decode;
use schemars::JsonSchema;
use serde::Deserialize;

use super::extract::{Body, Params, Segment, Wait, unhex};
use super::problem::{ApiError, sentence};
use super::routes::AcceptedResponse;
use super::state::ApiState;

/// Size limit for decoding a signed event, including its payload and agent list. The limit is deliberately generous. An
/// oversized field then fails its own validation, which gives a more specific error.
const EVENT_BYTES_MAX: usize = 2 * (MAX_PAYLOAD_LEN + 8 * MAX_NAMED_AGENTS) + 1_024;

/// Default number of events listed. A node retains the last 256 events.
const EVENT_ROWS: usize = 20;

/// Query parameters. `force=true` starts the event even if its target time T is too soon for the required lead time.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct StartParams {
    #[serde(default)]
    force: bool,
}

pub(super) async fn plan(
    State(state): State<ApiState>,
    Body(request): Body<PlanRequest>,
) -> Result<Json<PlanAnswer>, ApiError> {
    state.member()?.mesh.await_failover(&request).await;
    let answer = state.member()?.arrival.plan(&request).await;
    Ok(Json(answer.map_err(|error| problem(&error))?))
}

/// Starts a signed event with this node as its orchestrator.
pub(super) async fn start(
    State(state): State<ApiState>,
    Params(params): Params<StartParams>,
    Body(body): Body<HexBody>,
) -> Result<AcceptedResponse<EventAccepted>, ApiError> {
    let event = signed_event(&body)?;
    let admission = if params.force { Admission::Anyway } else { Admission::InTime };
    let id = state.member()?.arrival.start(event, admission).await.map_err(|error| problem(&error))?;
    Ok(AcceptedResponse(EventAccepted { id }))
}

pub(super) fn signed_event(body: &HexBody) -> Result<SignedEvent, ApiError> {
    decode(&unhex("hex", &body.hex)?, EVENT_BYTES_MAX)
        .map_err(|error| ApiError::bad_request(format!("`hex` is not a signed event: {}", sentence(&error))))
}

/// Query parameters of the event list.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ListParams {
    limit: Option<usize>,
}

/// Lists the events started on this node, newest first.
pub(super) async fn list(
    State(state): State<ApiState>,
    Params(params): Params<ListParams>,
) -> Result<Json<Vec<EventReport>>, ApiError> {
    Ok(Json(state.member()?.arrival.newest_reports(params.limit.unwrap_or(EVENT_ROWS))))
}

/// Query parameters of the event report.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ReportParams {
    /// How long to wait, in milliseconds; at most one minute.
    #[serde(default)]
    wait_ms: u64,
    /// The state to wait for.
    #[serde(default)]
    until: Until,
}

pub(super) async fn report(
    State(state): State<ApiState>,
    Segment(id): Segment<EventId>,
    Params(ReportParams { wait_ms, until }): Params<ReportParams>,
) -> Result<Json<EventReport>, ApiError> {
    let report = state.member()?.arrival.wait_until(id, until, Wait { wait_ms }.duration()).await;
    Ok(Json(report.ok_or_else(|| missing(id))?))
}

/// Query parameters: the window around the target time T, the required share of ready agents, and the long-poll
/// timeout.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct GatherParams {
    #[serde(default = "default_window_us")]
    window_us: i64,
    #[serde(default = "default_ready_ppm")]
    ready_ppm: u32,
    #[serde(default)]
    wait_ms: u64,
}

fn default_window_us() -> i64 {
    DEFAULT_WINDOW_US
}

fn default_ready_ppm() -> u32 {
    DEFAULT_READY_PPM
}

/// Checks whether enough enrolled agents were ready within the window, and suggests remedies if not.
pub(super) async fn gather(
    State(state): State<ApiState>,
    Segment(id): Segment<EventId>,
    Params(params): Params<GatherParams>,
) -> Result<Json<GatherAnswer>, ApiError> {
    let GatherParams { window_us, ready_ppm, wait_ms } = params;
    let request = GatherRequest { window_us, ready_ppm };
    let judged = state.member()?.arrival.gather(id, &request, Wait { wait_ms }.duration()).await;
    Ok(Json(judged.map_err(|error| problem(&error))?.ok_or_else(|| missing(id))?))
}

fn missing(id: EventId) -> ApiError {
    ApiError::not_found(format!("unknown event {id}: it was not started on this node, or its report has expired"))
}

pub(super) fn problem(error: &EventError) -> ApiError {
    match error {
        EventError::EmptySet | EventError::NoProgram => ApiError::no_agents_match(sentence(error)),
        EventError::UnknownValue { .. }
        | EventError::UnknownAgents { .. }
        | EventError::Event(InvalidEvent::AgentsOutOfOrder(_))
        | EventError::Question(_)
        | EventError::Gather(_) => ApiError::bad_request(sentence(error)),
        EventError::InsufficientLead { .. }
        | EventError::InPast { .. }
        | EventError::Expired { .. }
        | EventError::Duplicate(_)
        | EventError::Frozen { .. } => ApiError::conflict(sentence(error)),
        EventError::NotReady { .. } | EventError::Restricted(_) | EventError::Busy | EventError::TooMany { .. } => {
            ApiError::unavailable(sentence(error))
        }
        EventError::State(_) => ApiError::internal(error),
        EventError::Event(_) | EventError::CouncilQuestion(_) | EventError::TooFarAhead { .. } => {
            ApiError::refused(sentence(error))
        }
    }
}
