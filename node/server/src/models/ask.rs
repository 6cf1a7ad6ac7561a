//! `/v1/ask`: the dashboard's question to the council or to one model.
//!
//! A login may not use the gateway's own routes, whose options reach the owner's conversations and
//! agents. This route builds the request itself, from a question, a model and a spending limit.

use aide::generate::GenContext;
use aide::openapi::Operation;
use aide::{OperationOutput, UseApi};
use axum::Extension;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use futures::FutureExt as _;
use mesh30k_agents_core::Endpoint;
use mesh30k_api::ask::{AskEvent, AskRequest};
use mesh30k_api::routes;
use mesh30k_models::{OpenAiError, Request, RequestBody};
use mesh30k_models_core::calls::{ModelAddress, is_virtual};
use mesh30k_types::caller::Caller;
use serde_json::json;

use crate::http::extract::Body;
use crate::http::problem::ApiError;
use crate::routes::{Answers, Routes, event_stream};
use crate::state::ApiState;

pub(crate) fn routes() -> Routes {
    Routes::new().route(routes::ASK, ask)
}

async fn ask(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Body(question): Body<AskRequest>,
) -> Result<UseApi<Response, AskStream>, ApiError> {
    let gateway = &state.member()?.gateway;
    if gateway.models().own_account_if_public().is_some() {
        check_public_name(&question.model)?;
    }

    let body = RequestBody::default()
        .with("model", &question.model)
        .with(
            "messages",
            &json!([{ "role": "user", "content": question.question }]),
        )
        .with("stream", &true)
        .with(
            "mesh30k",
            &json!({ "progress": true, "max_cost_uftns": question.max_cost_uftns }),
        );
    let request = Request::new(Endpoint::Chat, body, caller);

    let sender = gateway.clone();
    let send = |request| async move { sender.send(request).await }.boxed();
    let response = gateway
        .respond(request, &HeaderMap::new(), send)
        .await
        .map_err(problem)?;
    Ok(response.into())
}

/// Refuses a model name without an account. The first use of such a name pins it to an account, so
/// a login could otherwise choose who gets the owner's later prompts.
fn check_public_name(model: &str) -> Result<(), ApiError> {
    if ModelAddress::names_owners(model) || is_virtual(model) {
        return Ok(());
    }
    Err(ApiError::bad_request(
        "on a public network, anyone can use a model's name; write it as NAME@ACCOUNT",
    ))
}

/// Converts the gateway's error. A model server's status 401 must not look like a refusal of the
/// caller's token.
fn problem(error: OpenAiError) -> ApiError {
    match error.status {
        StatusCode::BAD_REQUEST => ApiError::bad_request(error.message),
        StatusCode::FORBIDDEN => ApiError::forbidden(error.message),
        StatusCode::NOT_FOUND => ApiError::not_found(error.message),
        status if status.is_client_error() => ApiError::refused(error.message),
        _ => ApiError::unavailable(error.message),
    }
}

/// OpenAPI output type of an answer.
struct AskStream;

impl OperationOutput for AskStream {
    type Inner = AskEvent;

    fn inferred_responses(context: &mut GenContext, _: &mut Operation) -> Answers {
        event_stream::<AskEvent>(
            context,
            "Server-sent events, up to the end of the answer. See `AskEvent`.",
        )
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::AccountId;

    use super::*;

    #[test]
    fn public_model_needs_its_account() {
        let full_name = format!("qwen@{}", AccountId([1; 20]));
        let accepted =
            ["council", &full_name, "qwen", "qwen@*"].map(|model| check_public_name(model).is_ok());
        assert_eq!(accepted, [true, true, false, false]);
    }
}
