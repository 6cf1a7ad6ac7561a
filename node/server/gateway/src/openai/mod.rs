//! OpenAI-compatible API for chat completions. Each attached agent with the `infer` skill appears as a model, and a
//! spending token serves as the API key.

mod reply;
mod request;

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::rejection::JsonRejection;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use mesh30k_api::calls::{CallRequest, CallResult, CallState};
use mesh30k_ledger::types::Hash;
use mesh30k_ledger::types::Skill;
use mesh30k_runtime::clock::wall_ms;
use serde_json::{Value, json};

use self::reply::Reply;
use self::request::ChatRequest;
use crate::refusal::GatewayError;
use crate::upstream::Upstream;

pub(crate) async fn models(node: Upstream) -> Result<Json<Value>, GatewayError> {
    let agents = node.agents(Some(Skill::Infer)).await?;
    let names: BTreeSet<String> = agents.iter().filter_map(|row| Some(row.name?.to_string())).collect();
    let models = names.iter().map(|name| json!({ "id": name, "object": "model", "created": 0, "owned_by": "mesh30k" }));
    Ok(Json(json!({ "object": "list", "data": models.collect::<Value>() })))
}

pub(crate) async fn complete(
    node: Upstream,
    headers: HeaderMap,
    request: Result<Json<ChatRequest>, JsonRejection>,
) -> Result<Response, GatewayError> {
    let Json(request) = request.map_err(|rejection| GatewayError::invalid(rejection.body_text()))?;
    let request_id = headers.get("idempotency-key").map(|key| key.as_bytes().escape_ascii().to_string());
    let call =
        CallRequest { skill: Some(Skill::Infer), agent: Some(request.model), input: request.input()?, request_id };
    let (id, result) = run(&node, call).await?;
    let reply = Reply { id, created_s: wall_ms() / 1_000, request: &request, result };
    if request.stream == Some(true) {
        return Ok(([(header::CONTENT_TYPE, "text/event-stream")], reply.events()).into_response());
    }
    Ok(Json(reply.whole()).into_response())
}

/// Submits a call and waits for its result, at most until the task times out. If the client disconnects, the task
/// continues, and a retry with the same idempotency key returns its result.
async fn run(node: &Upstream, request: CallRequest) -> Result<(Hash, CallResult), GatewayError> {
    let mut call = node.call(request).await?;
    loop {
        call = match call.state {
            CallState::Done(result) => return Ok((call.id, result)),
            CallState::Failed { reason } => return Err(GatewayError::failed(reason)),
            CallState::Working => node.wait(call.id).await.map_err(|error| GatewayError::failed(error.to_string()))?,
        };
    }
}

impl IntoResponse for GatewayError {
    fn into_response(self) -> Response {
        let kind = if self.status.is_client_error() { "invalid_request_error" } else { "server_error" };
        let error = json!({ "error": { "message": self.to_string(), "type": kind, "param": null, "code": null } });
        // The official OpenAI clients retry failed requests. Allow a retry only if no work has been ordered yet, so
        // that the user does not pay twice.
        let may_retry = self.status == StatusCode::SERVICE_UNAVAILABLE;
        (self.status, [("x-should-retry", may_retry.to_string())], Json(error)).into_response()
    }
}
