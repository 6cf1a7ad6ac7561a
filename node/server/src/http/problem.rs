//! Errors as RFC 9457 problem details.

use std::error::Error;

use axum::extract::{MatchedPath, Request};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use mesh30k_api::problem::{self, Problem};
use mesh30k_types::failure::FailureCode;

use super::extract::Segment;

/// Media type of problem details.
pub(crate) const PROBLEM_JSON: &str = "application/problem+json";

/// An RFC 9457 problem type returned by the HTTP API. Its identifier is a URL path, at which the
/// node serves an explanation.
pub struct ProblemType {
    /// The value of the problem's `type` field. The node serves an explanation at this path.
    pub path: &'static str,
    pub status: StatusCode,
    pub title: &'static str,
    /// An explanation of the error and how to resolve it.
    pub meaning: &'static str,
}

macro_rules! kinds {
    ($($name:ident: $path:expr, $status:ident, $title:literal, $meaning:literal;)*) => {
        $(const $name: ProblemType = ProblemType { path: $path, status: StatusCode::$status, title: $title, meaning: $meaning };)*
        /// Every type of problem.
        pub const PROBLEM_TYPES: &[ProblemType] = &[$($name),*];
    };
}

kinds! {
    BAD_REQUEST: problem::BAD_REQUEST, BAD_REQUEST, "Bad request",
        "A parameter or the request body is invalid. See `detail` for the cause.";
    NO_AGENTS_MATCH: problem::NO_AGENTS_MATCH, BAD_REQUEST, "No agents match",
        "No agent matches the given scope and classes. Widen the filters.";
    UNAUTHORIZED: problem::UNAUTHORIZED, UNAUTHORIZED, "Unauthorized",
        "Send `Authorization: Bearer TOKEN` with the token described in `detail`.";
    FORBIDDEN: "/problems/forbidden", FORBIDDEN, "Forbidden",
        "The host or origin of the request is not allowed. See `detail` for the setting that \
         allows it.";
    NOT_FOUND: problem::NOT_FOUND, NOT_FOUND, "Not found",
        "The path or resource does not exist on this node. A node that is catching up may have it \
         later.";
    METHOD_NOT_ALLOWED: "/problems/method-not-allowed", METHOD_NOT_ALLOWED, "Method not allowed",
        "The `Allow` header lists the supported methods.";
    TOO_LARGE: "/problems/too-large", PAYLOAD_TOO_LARGE, "Payload too large",
        "The request exceeds the limit given in `detail`. Send less data per request.";
    NOT_JSON: "/problems/not-json", UNSUPPORTED_MEDIA_TYPE, "Unsupported media type",
        "Send the body with `Content-Type: application/json`.";
    CONFLICT: "/problems/conflict", CONFLICT, "Conflict",
        "The request conflicts with the current state, as described in `detail`. Retry when the \
         state has changed.";
    REFUSED: "/problems/refused", UNPROCESSABLE_ENTITY, "Refused",
        "The request is well-formed but violates the rule given in `detail`.";
    RATE_LIMITED: "/problems/rate-limited", TOO_MANY_REQUESTS, "Too many requests",
        "A gateway's rate limit was exceeded. Retry after the seconds in the `Retry-After` header, \
         or use another gateway.";
    UNAVAILABLE: "/problems/unavailable", SERVICE_UNAVAILABLE, "Service unavailable",
        "The node is busy, catching up or disconnected. Retry after a delay, or use another node.";
    INTERNAL: "/problems/internal", INTERNAL_SERVER_ERROR, "Internal server error",
        "The node failed to process a valid request. See the node's log for details.";
    STARTING: problem::STARTING, SERVICE_UNAVAILABLE, "Node is starting",
        "The node is starting. `detail` shows the current step. Retry shortly.";
}

/// Returns all problem types.
pub(crate) fn types() -> Vec<&'static str> {
    PROBLEM_TYPES.iter().map(|kind| kind.path).collect()
}

pub(crate) async fn explain(Segment(name): Segment<String>) -> Result<String, ApiError> {
    let kind = PROBLEM_TYPES
        .iter()
        .find(|kind| kind.path.strip_prefix("/problems/") == Some(&name));
    let kind = kind.ok_or_else(|| {
        ApiError::not_found(format!(
            "unknown problem type; expected one of {}",
            types().join(", ")
        ))
    })?;
    Ok(format!(
        "{} ({}). {}\n",
        kind.title,
        kind.status.as_u16(),
        kind.meaning
    ))
}

/// An error response with problem details.
#[derive(Debug)]
pub(crate) struct ApiError(pub(crate) Problem);

impl ApiError {
    fn new(kind: &ProblemType, detail: impl Into<String>) -> Self {
        let title = kind.title.to_owned();
        let status = kind.status.as_u16();
        Self(Problem {
            kind: kind.path.to_owned(),
            title,
            status,
            detail: detail.into(),
            failure_code: None,
        })
    }

    /// Adds the code of the failure that has caused this error.
    pub(crate) const fn with_code(mut self, code: FailureCode) -> Self {
        self.0.failure_code = Some(code);
        self
    }

    /// 503: the node is starting.
    pub(crate) fn starting(detail: impl Into<String>) -> Self {
        Self::new(&STARTING, detail)
    }

    /// 400: the request is malformed.
    pub(crate) fn bad_request(detail: impl Into<String>) -> Self {
        Self::new(&BAD_REQUEST, detail)
    }

    /// 400: no agent matches.
    pub(crate) fn no_agents_match(detail: impl Into<String>) -> Self {
        Self::new(&NO_AGENTS_MATCH, detail)
    }

    /// 401: the required token is missing or invalid.
    pub(crate) fn unauthorized(detail: impl Into<String>) -> Self {
        Self::new(&UNAUTHORIZED, detail)
    }

    /// 403: the request's host or origin is not allowed.
    pub(crate) fn forbidden(detail: impl Into<String>) -> Self {
        Self::new(&FORBIDDEN, detail)
    }

    /// 404: the path or resource does not exist.
    pub(crate) fn not_found(detail: impl Into<String>) -> Self {
        Self::new(&NOT_FOUND, detail)
    }

    /// 405: the path does not support the method.
    pub(crate) fn method_not_allowed(detail: impl Into<String>) -> Self {
        Self::new(&METHOD_NOT_ALLOWED, detail)
    }

    /// 413: the request is too large.
    pub(crate) fn too_large(detail: impl Into<String>) -> Self {
        Self::new(&TOO_LARGE, detail)
    }

    /// 415: the content type is not JSON.
    pub(super) fn not_json(detail: impl Into<String>) -> Self {
        Self::new(&NOT_JSON, detail)
    }

    /// 409: the request conflicts with the current state.
    pub(crate) fn conflict(detail: impl Into<String>) -> Self {
        Self::new(&CONFLICT, detail)
    }

    /// 422: the request is well-formed but violates a rule.
    pub(crate) fn refused(detail: impl Into<String>) -> Self {
        Self::new(&REFUSED, detail)
    }

    /// 429: a rate limit of the public port was exceeded.
    pub(super) fn rate_limited(detail: impl Into<String>) -> Self {
        Self::new(&RATE_LIMITED, detail)
    }

    /// 503: the node is temporarily unavailable.
    pub(crate) fn unavailable(detail: impl Into<String>) -> Self {
        Self::new(&UNAVAILABLE, detail)
    }

    /// 503: the components that need a registered node are not running yet.
    pub(crate) fn not_joined() -> Self {
        Self::unavailable("this node has not joined the mesh yet; see /readyz")
    }

    /// 500: an internal error. It is also logged, because only the operator can fix it.
    pub(crate) fn internal(error: &dyn Error) -> Self {
        let detail = sentence(error);
        tracing::error!(error = %detail, "API request failed");
        Self::new(&INTERNAL, detail)
    }

    /// 500: a handler panicked. The panic hook has logged the location.
    pub(crate) fn broken() -> Self {
        Self::failed("internal error (a bug); see the node's log for details")
    }

    /// 500: an internal error whose cause is logged already.
    pub(crate) fn failed(detail: &str) -> Self {
        Self::new(&INTERNAL, detail)
    }
}

/// Any route can return a problem, so the OpenAPI description defines that response once.
impl aide::OperationOutput for ApiError {
    type Inner = Problem;
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status =
            StatusCode::from_u16(self.0.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let body = serde_json::to_vec(&self.0).unwrap_or_default();
        let mut response = (status, body).into_response();
        response
            .headers_mut()
            .insert(header::CONTENT_TYPE, HeaderValue::from_static(PROBLEM_JSON));
        response.extensions_mut().insert(ProblemKind(self.0.kind));
        response
    }
}

/// A response extension that gives [`log_refusals`] the problem's type.
#[derive(Clone)]
struct ProblemKind(String);

/// Logs each error response. The path, the query and the problem's detail may hold private data, so
/// they are left out.
pub(crate) async fn log_refusals(request: Request, next: Next) -> Response {
    let method = request.method().clone();
    let route = request.extensions().get::<MatchedPath>().cloned();
    let response = next.run(request).await;

    let status = response.status();
    if status.is_client_error() || status.is_server_error() {
        tracing::debug!(
            method = format!("{:.16}", method.as_str()),
            route = route.as_ref().map_or("unknown", MatchedPath::as_str),
            status = status.as_u16(),
            problem = response
                .extensions()
                .get::<ProblemKind>()
                .map(|kind| kind.0.as_str()),
            "refused an HTTP request"
        );
    }
    response
}

/// Formats an error and its chain of sources as one line.
pub(crate) fn sentence(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let message = error.to_string();
        if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
        cause = error.source();
    }
    text
}
