//! The routes of the OpenAI-compatible gateway, which `mesh30k_models` implements.

use axum::Extension;
use axum::Json;
use axum::extract::{Request as HttpRequest, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use futures::FutureExt as _;
use mesh30k_agents_core::{Endpoint, Vendor};
use mesh30k_api::problem::Problem;
use mesh30k_api::routes::{self, Route};
use mesh30k_models::calls::CallGroup;
use mesh30k_models::{Dropped, OpenAiError, Request, RequestBody};
use mesh30k_models_core::calls::REQUEST_BYTES_MAX;
use mesh30k_types::caller::Caller;

use super::conversations::chat;
use crate::http::extract::{Body, RawBody, Segment};
use crate::http::problem::{ApiError, PROBLEM_JSON};
use crate::http::shares::Share;
use crate::routes::Routes;
use crate::state::ApiState;

/// The paths below this one are those of a model server.
pub(super) const ROOT: &str = "/openai";
/// Maximum size of a form, in bytes. It travels as JSON, in which its file is a third larger.
const FORM_BYTES_MAX: usize = REQUEST_BYTES_MAX / 4 * 3;
/// Maximum size of problem details that are converted, in bytes.
const PROBLEM_BYTES_MAX: usize = 64 << 10;
/// The options that reach the conversations and the agents of a job's submitter.
const OPTIONS_DENIED_TO_JOBS: [&str; 2] = ["checks", "conversation"];

pub(crate) fn routes() -> Routes {
    let mut all = Routes::new()
        .undescribed(routes::OPENAI_MODELS.route(), list)
        .undescribed(routes::OPENAI_MODEL.route(), describe);
    all = all.undescribed(
        routes::LLAMA_COMPLETIONS.route(),
        |state, caller, job_budget, headers, body| {
            respond(
                Endpoint::LlamaCompletion,
                state,
                caller,
                job_budget,
                headers,
                body,
            )
        },
    );

    for endpoint in Endpoint::ALL {
        let Some(route) = route_of(endpoint) else {
            continue;
        };
        all = if endpoint.info().is_form {
            all.undescribed(route, move |state, caller, job_budget, headers, form| {
                respond_to_form(endpoint, state, caller, job_budget, headers, form)
            })
        } else {
            all.undescribed(route, move |state, caller, job_budget, headers, body| {
                respond(endpoint, state, caller, job_budget, headers, body)
            })
        };
    }
    all
}

fn route_of(endpoint: Endpoint) -> Option<Route> {
    Route::find("POST", &format!("{ROOT}{}", endpoint.server_path()))
}

async fn respond_to_form(
    endpoint: Endpoint,
    state: State<ApiState>,
    caller: Extension<Caller>,
    job_budget: Option<Extension<CallGroup>>,
    headers: HeaderMap,
    form: RawBody<FORM_BYTES_MAX>,
) -> Result<Response, ApiError> {
    let content_type = headers
        .get(header::CONTENT_TYPE)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let body = match RequestBody::parse_form(content_type, &form.bytes) {
        Ok(body) => body,
        Err(error) => return Ok(error.into_response()),
    };
    form.charge_json(&body.to_bytes())?;
    drop(form);
    respond(endpoint, state, caller, job_budget, headers, Body(body)).await
}

async fn respond(
    endpoint: Endpoint,
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    job_budget: Option<Extension<CallGroup>>,
    headers: HeaderMap,
    Body(mut body): Body<RequestBody, REQUEST_BYTES_MAX>,
) -> Result<Response, ApiError> {
    let chat = chat(&state, caller)?;
    let dropped = Dropped::take_from(&mut body);
    charge_copy(&body)?;

    let request = Request {
        group: job_budget.map(|budget| budget.sharing_budget()),
        ..Request::new(endpoint, body, caller)
    };
    let is_set = |name: &&str| !matches!(request.option::<serde_json::Value>(name), Ok(None));
    if !caller.may_use_conversations_and_checks()
        && let Some(name) = OPTIONS_DENIED_TO_JOBS.into_iter().find(is_set)
    {
        return Err(ApiError::forbidden(format!(
            "a job cannot use the option `mesh30k.{name}`; remove it"
        )));
    }
    let answer = |request| chat.answer(request).boxed();
    let answered = state
        .member()?
        .gateway
        .respond(request, &headers, answer)
        .await;
    let response = answered.unwrap_or_else(|error| error.response_for(endpoint.info().vendor));
    Ok((dropped, response).into_response())
}

/// Charges the caller for the encoded copy of `body` that a call keeps in memory. The extractor
/// charged only for the original.
fn charge_copy(body: &RequestBody) -> Result<(), ApiError> {
    match Share::current() {
        Some(share) => share.charge(body.size_bytes()),
        None => Ok(()),
    }
}

async fn list(State(state): State<ApiState>) -> Result<Response, ApiError> {
    Ok(Json(state.member()?.gateway.list_models().await).into_response())
}

async fn describe(
    State(state): State<ApiState>,
    Segment(id): Segment<String>,
) -> Result<Response, ApiError> {
    Ok(state
        .member()?
        .gateway
        .describe_model(&id)
        .await
        .map(Json)
        .into_response())
}

/// Turns the `x-api-key` header, which Anthropic's clients send, into the bearer token of a request
/// to the gateway.
pub(crate) async fn accept_api_key(mut request: HttpRequest, next: Next) -> Response {
    if request.uri().path().starts_with(ROOT)
        && let Some(key) = request.headers().get("x-api-key")
        && let Ok(bearer) =
            HeaderValue::from_bytes(&[b"Bearer ".as_slice(), key.as_bytes()].concat())
    {
        request
            .headers_mut()
            .entry(header::AUTHORIZATION)
            .or_insert(bearer);
    }
    next.run(request).await
}

/// Converts problem details to the error format of the client's SDK, because an SDK shows no other
/// format. Only requests to the gateway are affected.
///
/// It wraps the other checks, so it also covers the guard, authorisation, unknown paths and a
/// starting node.
pub(crate) async fn convert_errors(request: HttpRequest, next: Next) -> Response {
    let method = request.method().clone();
    let uri = request.uri().clone();
    let response = next.run(request).await;
    let is_problem = response
        .headers()
        .get(header::CONTENT_TYPE)
        .is_some_and(|kind| kind == PROBLEM_JSON);
    if !is_problem || !is_for_gateway(uri.path(), response.status()) {
        return response;
    }

    let (mut parts, body) = response.into_parts();
    let bytes = axum::body::to_bytes(body, PROBLEM_BYTES_MAX)
        .await
        .unwrap_or_default();
    let detail = serde_json::from_slice::<Problem>(&bytes)
        .map(|problem| problem.detail)
        .unwrap_or_default();

    let endpoint = Endpoint::ALL
        .into_iter()
        .find(|endpoint| uri.path().ends_with(endpoint.path()));
    let vendor = endpoint.map_or(Vendor::OpenAi, |endpoint| endpoint.info().vendor);
    let mut converted = error(parts.status, detail, &method, uri.path()).response_for(vendor);
    converted.headers_mut().extend(
        parts
            .headers
            .remove(header::ALLOW)
            .map(|methods| (header::ALLOW, methods)),
    );
    converted
}

/// Returns whether a request was meant for the gateway, even if the client's base URL lacks
/// `/openai`.
fn is_for_gateway(path: &str, status: StatusCode) -> bool {
    let endpoint = path.strip_prefix("/v1").unwrap_or(path).trim_matches('/');
    let is_known = Endpoint::ALL.iter().any(|known| known.path() == endpoint)
        || endpoint.split('/').next() == Some("models");
    path.starts_with(ROOT) || (is_known && status == StatusCode::NOT_FOUND)
}

fn error(status: StatusCode, detail: String, method: &Method, path: &str) -> OpenAiError {
    let code = match status {
        StatusCode::NOT_FOUND => {
            let endpoints = Endpoint::ALL.map(Endpoint::path).join(", ");
            let message = format!(
                "unknown path {method} {path:.80}; the base URL must end with {ROOT}/v1, or with \
                 {ROOT} for Anthropic's and llama.cpp's clients; the endpoints are {endpoints} and \
                 models"
            );
            return OpenAiError::new(status, "unknown_url", message);
        }
        StatusCode::PAYLOAD_TOO_LARGE => "request_too_large",
        StatusCode::BAD_REQUEST | StatusCode::UNSUPPORTED_MEDIA_TYPE => "invalid_json",
        StatusCode::UNAUTHORIZED => "invalid_api_key",
        StatusCode::FORBIDDEN => "permission_denied",
        StatusCode::METHOD_NOT_ALLOWED => "method_not_allowed",
        StatusCode::SERVICE_UNAVAILABLE => "node_unavailable",
        _ => "internal_error",
    };
    OpenAiError::new(status, code, detail).retryable(status == StatusCode::SERVICE_UNAVAILABLE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::shares::{CALLER_CHARGED_BYTES_MAX, Pool, Shares};

    #[tokio::test]
    async fn forwarded_copy_counts_against_its_caller() {
        let share = Shares::default()
            .admit(
                None,
                None,
                Pool {
                    paths: &[],
                    slots: 4,
                },
            )
            .unwrap();
        share.charge(CALLER_CHARGED_BYTES_MAX - (3 << 19)).unwrap();
        let body = RequestBody::default().with("prompt", &"a".repeat(1 << 20));
        let charged = share
            .scope(async { [charge_copy(&body).is_ok(), charge_copy(&body).is_ok()] })
            .await;
        assert_eq!(charged, [true, false]);
    }

    #[test]
    fn every_endpoint_of_a_model_has_a_row() {
        for endpoint in Endpoint::ALL {
            assert!(route_of(endpoint).is_some(), "{}", endpoint.server_path());
        }
    }
}
