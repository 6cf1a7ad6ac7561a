//! Event routes: plan, start, cancel and report.

use axum::Extension;
use axum::Json;
use axum::extract::State;
use mesh30k_api::events::{
    AgentsParams, EventAccepted, EventAgentsPage, EventReport, ListParams, PlanAnswer, PlanRequest,
    ReportParams, StartParams,
};
use mesh30k_api::transactions::HexBody;
use mesh30k_api::wait::Wait;
use mesh30k_arrival::{Admission, EventError};
use mesh30k_arrival_core::event::{
    EventId, InvalidEvent, MAX_NAMED_AGENTS, MAX_PAYLOAD_LEN, SignedEvent,
};
use mesh30k_ledger::codec::decode;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::types::{AgentId, Capabilities};
use mesh30k_membership::mesh::Events;
use mesh30k_types::caller::Caller;

use super::routes::AcceptedResponse;
use super::state::ApiState;
use crate::http::extract::{Body, Params, Segment, unhex};
use crate::http::problem::{ApiError, sentence};

/// Size limit for decoding a signed event, including its payload and agent list. The limit is
/// deliberately generous. An oversized field then fails its own validation, which gives a more
/// specific error.
const EVENT_BYTES_MAX: usize = 2 * (MAX_PAYLOAD_LEN + 8 * MAX_NAMED_AGENTS) + 1_024;

/// Default number of events listed. A node retains the last 256 events.
const EVENT_ROWS: usize = 20;
/// Maximum and default number of agents in a page.
const PAGE_AGENTS_MAX: usize = 5_000;

fn events(state: &ApiState) -> Result<Events<'_>, ApiError> {
    let member = state.member()?;
    Ok(Events {
        mesh: &member.mesh,
        arrival: &member.arrival,
        ledger: state.ledger().reader(),
    })
}

pub(super) async fn plan(
    State(state): State<ApiState>,
    Body(request): Body<PlanRequest>,
) -> Result<Json<PlanAnswer>, ApiError> {
    let answer = events(&state)?.plan(&request).await;
    Ok(Json(answer.map_err(|error| problem(&error))?))
}

/// Starts a signed event with this node as its orchestrator.
pub(super) async fn start(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Params(params): Params<StartParams>,
    Body(body): Body<HexBody>,
) -> Result<AcceptedResponse<EventAccepted>, ApiError> {
    let event = signed_event(&body)?;
    if !caller.has_owner_rights() {
        check_login_event(&state, &event)?;
    }

    let admission = if params.force {
        Admission::Anyway
    } else {
        Admission::InTime
    };
    let id = events(&state)?
        .start(event, admission)
        .await
        .map_err(|error| problem(&error))?;
    Ok(AcceptedResponse(EventAccepted { id }))
}

/// Refuses an action from a dashboard login if it could select an agent that does not allow logins.
/// The dashboard signs with the member's key, so the agent would treat the event as its owner's.
fn check_login_event(state: &ApiState, signed: &SignedEvent) -> Result<(), ApiError> {
    let member = state.member()?;
    let event = &signed.event;
    if !event.is_action()
        || KeyPolicy::single(signed.authority()).account() != member.tasks.account()
    {
        return Ok(());
    }

    let roster = state.ledger().reader().roster();
    let may_be_selected = |agent: &AgentId| {
        let subscribes = roster
            .agents
            .get(agent)
            .is_some_and(|record| record.capabilities.contains(Capabilities::ACTUATE));
        event.agents.contains(agent) || (event.agents.is_empty() && subscribes)
    };
    let Some(agent) = member
        .attached
        .closed_to_delegates()
        .into_iter()
        .find(may_be_selected)
    else {
        return Ok(());
    };

    Err(ApiError::refused(format!(
        "a dashboard login cannot start this event, because agent {agent} does not allow logins; \
         run `mesh30k event cascade`"
    )))
}

fn signed_event(body: &HexBody) -> Result<SignedEvent, ApiError> {
    decode(&unhex("hex", &body.hex)?, EVENT_BYTES_MAX).map_err(|error| {
        ApiError::bad_request(format!("`hex` is not a signed event: {}", sentence(&error)))
    })
}

/// Lists the events started on this node, newest first.
pub(super) async fn list(
    State(state): State<ApiState>,
    Params(params): Params<ListParams>,
) -> Result<Json<Vec<EventReport>>, ApiError> {
    Ok(Json(
        state
            .member()?
            .arrival
            .newest_reports(params.limit.unwrap_or(EVENT_ROWS)),
    ))
}

pub(super) async fn report(
    State(state): State<ApiState>,
    Segment(id): Segment<EventId>,
    Params(ReportParams { wait_ms, until }): Params<ReportParams>,
) -> Result<Json<EventReport>, ApiError> {
    let report = state
        .member()?
        .arrival
        .wait_until(id, until, Wait { wait_ms }.duration())
        .await;
    Ok(Json(report.ok_or_else(|| missing(id))?))
}

pub(super) async fn agents(
    State(state): State<ApiState>,
    Segment(id): Segment<EventId>,
    Params(params): Params<AgentsParams>,
) -> Result<Json<EventAgentsPage>, ApiError> {
    let limit = params
        .limit
        .map_or(PAGE_AGENTS_MAX, |limit| limit.clamp(1, PAGE_AGENTS_MAX));
    let page = state
        .member()?
        .arrival
        .agents(id, params.after.map(AgentId), limit);
    Ok(Json(page.ok_or_else(|| missing(id))?))
}

/// Sends a cancellation. Only the event's summary shows whether it reached every agent before T.
pub(super) async fn cancel(
    State(state): State<ApiState>,
    Segment(id): Segment<EventId>,
) -> Result<Json<EventReport>, ApiError> {
    let arrival = &state.member()?.arrival;
    arrival.cancel(id).await.map_err(|error| problem(&error))?;
    let report = arrival.report(id).ok_or_else(|| missing(id))?;
    if report.state != "cancelled" {
        return Err(ApiError::conflict(format!(
            "it is too late to cancel event {id}, which is {}; see `mesh30k event show {id}`",
            report.state
        )));
    }
    Ok(Json(report))
}

fn missing(id: EventId) -> ApiError {
    ApiError::not_found(format!(
        "unknown event {id}: it was not started on this node, the node restarted before the event \
         ended, or its report has expired"
    ))
}

fn problem(error: &EventError) -> ApiError {
    match error {
        EventError::EmptySet | EventError::NoSubscriber | EventError::NotAttached(_) => {
            ApiError::no_agents_match(sentence(error))
        }
        EventError::UnknownValue { .. }
        | EventError::UnknownAgents { .. }
        | EventError::Event(InvalidEvent::AgentsOutOfOrder(_))
        | EventError::Question(_)
        | EventError::UnknownName(_)
        | EventError::NotSubscribed(_)
        | EventError::MinimumTooHigh { .. } => ApiError::bad_request(sentence(error)),
        EventError::InsufficientLead { .. }
        | EventError::InPast { .. }
        | EventError::Expired { .. }
        | EventError::Duplicate(_)
        | EventError::Frozen { .. } => ApiError::conflict(sentence(error)),
        EventError::NotReady { .. }
        | EventError::Restricted(_)
        | EventError::Busy
        | EventError::TooMany { .. } => ApiError::unavailable(sentence(error)),
        EventError::State(_) => ApiError::internal(error),
        EventError::Event(_) | EventError::TooFarAhead { .. } => ApiError::refused(sentence(error)),
    }
}
