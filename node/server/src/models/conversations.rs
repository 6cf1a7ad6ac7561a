//! Conversation routes, as described in [`mesh30k_api::conversations`].

use std::sync::Arc;

use aide::generate::GenContext;
use aide::openapi::Operation;
use aide::{OperationOutput, UseApi};
use axum::Extension;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse as _, Response};
use futures::{FutureExt as _, StreamExt as _, stream};
use mesh30k_api::conversations::{
    ConversationRow, FactRequest, PartnersRequest, TranscriptEntry, TurnEvent, TurnRequest,
};
use mesh30k_api::routes;
use mesh30k_api::work::Accepted;
use mesh30k_models::OpenAiError;
use mesh30k_models::conversation::{AgentCaller, Chat, ConversationError};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::caller::Caller;

use crate::agents::calls::call_pinned;
use crate::http::extract::{Body, Segment};
use crate::http::problem::ApiError;
use crate::routes::{Answers, Routes, event_stream};
use crate::state::ApiState;

type Answer<T> = Result<Json<T>, ApiError>;
type Name = Segment<AgentName>;

pub(crate) fn routes() -> Routes {
    Routes::new()
        .route(routes::CONVERSATIONS, list)
        .route(routes::CONVERSATION, show)
        .route(routes::SET_PARTNERS, set_partners)
        .route(routes::TAKE_TURN, turn)
        .route(routes::TRANSCRIPT, transcript)
        .route(routes::PIN_FACT, pin)
        .route(routes::UNPIN_FACT, unpin)
        .route(routes::DELETE_CONVERSATION, delete)
}

/// Returns the caller's access to the node's conversations.
pub(super) fn chat(state: &ApiState, caller: Caller) -> Result<Chat, ApiError> {
    let member = state.member()?;
    let state = state.clone();
    let agents: AgentCaller = Arc::new(move |call| {
        let state = state.clone();
        let convert = |ApiError(problem)| {
            let status = StatusCode::from_u16(problem.status).unwrap_or(StatusCode::BAD_GATEWAY);
            let mut error = OpenAiError::new(status, "agent_failed", problem.detail);
            error.failure_code = problem.failure_code.unwrap_or(error.failure_code);
            error
        };
        async move { call_pinned(&state, call).await.map_err(convert) }.boxed()
    });

    Ok(Chat {
        store: member.conversations.clone(),
        gateway: member.gateway.clone(),
        agents,
        caller,
    })
}

async fn list(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
) -> Answer<Vec<ConversationRow>> {
    let store = &state.member()?.conversations;
    Ok(Json(store.list(caller).await?))
}

async fn show(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(name): Name,
) -> Answer<ConversationRow> {
    let store = &state.member()?.conversations;
    Ok(Json(store.row(caller, name).await?))
}

async fn transcript(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(name): Name,
) -> Result<UseApi<Response, Json<Vec<TranscriptEntry>>>, ApiError> {
    let store = &state.member()?.conversations;
    Ok(Json(store.transcript(caller, name).await?)
        .into_response()
        .into())
}

async fn delete(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(name): Name,
) -> Answer<Accepted> {
    let store = &state.member()?.conversations;
    store.delete(caller, name).await?;
    Ok(Json(Accepted {}))
}

async fn set_partners(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(name): Name,
    Body(request): Body<PartnersRequest>,
) -> Answer<ConversationRow> {
    Ok(Json(
        chat(&state, caller)?
            .set_partners(name, request.partners)
            .await?,
    ))
}

async fn pin(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(name): Name,
    Body(request): Body<FactRequest>,
) -> Answer<ConversationRow> {
    Ok(Json(chat(&state, caller)?.pin(name, &request.fact).await?))
}

async fn unpin(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(name): Name,
    Body(request): Body<FactRequest>,
) -> Answer<ConversationRow> {
    Ok(Json(
        chat(&state, caller)?.unpin(name, &request.fact).await?,
    ))
}

async fn turn(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(name): Name,
    Body(request): Body<TurnRequest>,
) -> Result<UseApi<Response, TurnStream>, ApiError> {
    let turn = chat(&state, caller)?.turn(name, request).await?;
    let events = stream::unfold(
        turn,
        |mut turn| async move { Some((turn.next().await?, turn)) },
    );
    let events = Sse::new(events.map(|event| Event::default().json_data(event)))
        .keep_alive(KeepAlive::new());
    // The header stops nginx from buffering the stream.
    Ok(([("x-accel-buffering", "no")], events)
        .into_response()
        .into())
}

/// OpenAPI output type of a turn.
struct TurnStream;

impl OperationOutput for TurnStream {
    type Inner = TurnEvent;

    fn inferred_responses(context: &mut GenContext, _: &mut Operation) -> Answers {
        event_stream::<TurnEvent>(
            context,
            "Server-sent events, up to the kind `done`. See `TurnEvent`.",
        )
    }
}

impl From<ConversationError> for ApiError {
    fn from(error: ConversationError) -> Self {
        let detail = error.to_string();
        match error {
            ConversationError::Invalid(_) | ConversationError::TooLong(_) => {
                Self::bad_request(detail)
            }
            ConversationError::NotFound(_) => Self::not_found(detail),
            ConversationError::Busy(_) => Self::conflict(detail),
            ConversationError::Limit(_) => Self::refused(detail),
            ConversationError::Lookup(_)
            | ConversationError::Storage(_)
            | ConversationError::Message(_)
            | ConversationError::Transcript(_) => Self::internal(&error),
        }
    }
}
