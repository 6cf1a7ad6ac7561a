//! Errors as RFC 9457 problem details.

use std::error::Error;

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use mesh30k_api::problem::{self, Problem};

use super::extract::Segment;

/// Media type of problem details.
pub(super) const PROBLEM_JSON: &str = "application/problem+json";

/// A type of problem, named by the path at which it is explained.
struct Kind {
    path: &'static str,
    status: StatusCode,
    title: &'static str,
    meaning: &'static str,
}

macro_rules! kinds {
    ($($name:ident: $path:expr, $status:ident, $title:literal, $meaning:literal;)*) => {
        $(const $name: Kind = Kind { path: $path, status: StatusCode::$status, title: $title, meaning: $meaning };)*
        const KINDS: &[Kind] = &[$($name),*];
    };
}

kinds! {
    BAD_REQUEST: "/problems/bad-request", BAD_REQUEST, "The request can't be read",
        "A parameter or the body is not what the path takes. Mend what `detail` names.";
    NOBODY: problem::NOBODY, BAD_REQUEST, "Nobody is meant",
        "No agent is in the scope and classes that were named. Name more.";
    UNAUTHORIZED: problem::UNAUTHORIZED, UNAUTHORIZED, "Not without a token",
        "Send `Authorization: Bearer TOKEN` with the token that `detail` names.";
    FORBIDDEN: "/problems/forbidden", FORBIDDEN, "Not from there",
        "The node answers only programs on its machine and its own page, at its own address.";
    NOT_FOUND: "/problems/not-found", NOT_FOUND, "There is no such thing",
        "The path, or what it names, is not known here. A node that is behind may know it later.";
    METHOD_NOT_ALLOWED: "/problems/method-not-allowed", METHOD_NOT_ALLOWED, "This path takes other methods",
        "The header `Allow` names those that it takes.";
    TOO_LARGE: "/problems/too-large", PAYLOAD_TOO_LARGE, "Too much",
        "The request is above the limit that `detail` names. Send less at a time.";
    NOT_JSON: "/problems/not-json", UNSUPPORTED_MEDIA_TYPE, "Only JSON is taken",
        "Send the body with `Content-Type: application/json`.";
    CONFLICT: "/problems/conflict", CONFLICT, "Not as things stand",
        "Something stands in the way, which `detail` names. Ask again when that has changed.";
    REFUSED: "/problems/refused", UNPROCESSABLE_ENTITY, "Refused",
        "The request was understood and breaks the rule that `detail` names.";
    UNAVAILABLE: "/problems/unavailable", SERVICE_UNAVAILABLE, "Not now",
        "The node is busy, behind or cut off. Ask again after a pause, or ask another node.";
    INTERNAL: "/problems/internal", INTERNAL_SERVER_ERROR, "The node failed",
        "No fault of the request. The node's log says more.";
    STARTING: problem::STARTING, SERVICE_UNAVAILABLE, "Not yet",
        "The node starts; `doing` says how far it is. Ask again.";
}

/// Every `type` that a problem can have.
pub(super) fn types() -> Vec<&'static str> {
    KINDS.iter().map(|kind| kind.path).collect()
}

pub(super) async fn explain(Segment(name): Segment<String>) -> Result<String, ApiError> {
    let kind = KINDS.iter().find(|kind| kind.path.strip_prefix("/problems/") == Some(&name));
    let kind = kind.ok_or_else(|| ApiError::not_found(format!("the types of problems are {}", types().join(", "))))?;
    Ok(format!("{} ({}). {}\n", kind.title, kind.status.as_u16(), kind.meaning))
}

/// An answer that says what is wrong and what to do.
#[derive(Debug)]
pub(super) struct ApiError(pub(super) Problem);

impl ApiError {
    fn new(kind: &Kind, detail: impl Into<String>) -> Self {
        let (title, status) = (kind.title.to_owned(), kind.status.as_u16());
        Self(Problem { kind: kind.path.to_owned(), title, status, detail: detail.into() })
    }

    /// Not yet.
    pub(super) fn starting(detail: impl Into<String>) -> Self {
        Self::new(&STARTING, detail)
    }

    /// The request itself is wrong.
    pub(super) fn bad_request(detail: impl Into<String>) -> Self {
        Self::new(&BAD_REQUEST, detail)
    }

    /// It means nobody.
    pub(super) fn nobody(detail: impl Into<String>) -> Self {
        Self::new(&NOBODY, detail)
    }

    /// Asked without the token that opens it.
    pub(super) fn unauthorized(detail: impl Into<String>) -> Self {
        Self::new(&UNAUTHORIZED, detail)
    }

    /// Asked from where nobody may ask.
    pub(super) fn forbidden(detail: impl Into<String>) -> Self {
        Self::new(&FORBIDDEN, detail)
    }

    /// There is no such thing.
    pub(super) fn not_found(detail: impl Into<String>) -> Self {
        Self::new(&NOT_FOUND, detail)
    }

    /// The path knows other methods.
    pub(super) fn method_not_allowed(detail: impl Into<String>) -> Self {
        Self::new(&METHOD_NOT_ALLOWED, detail)
    }

    /// More than is read.
    pub(super) fn too_large(detail: impl Into<String>) -> Self {
        Self::new(&TOO_LARGE, detail)
    }

    /// Not JSON by its own account.
    pub(super) fn not_json(detail: impl Into<String>) -> Self {
        Self::new(&NOT_JSON, detail)
    }

    /// The state of things does not allow it.
    pub(super) fn conflict(detail: impl Into<String>) -> Self {
        Self::new(&CONFLICT, detail)
    }

    /// Understood and refused.
    pub(super) fn refused(detail: impl Into<String>) -> Self {
        Self::new(&REFUSED, detail)
    }

    /// Not now.
    pub(super) fn unavailable(detail: impl Into<String>) -> Self {
        Self::new(&UNAVAILABLE, detail)
    }

    /// The node's own fault; it is logged, for the caller can't do anything about it.
    pub(super) fn internal(error: &dyn Error) -> Self {
        let detail = sentence(error);
        tracing::error!(error = %detail, "a request could not be answered");
        Self::new(&INTERNAL, detail)
    }

    /// A panic; its log says where.
    pub(super) fn broken() -> Self {
        let detail = "a defect of this program; the node's log says where";
        Self::new(&INTERNAL, detail)
    }
}

/// Any route may answer with a problem, so the description says that once.
impl aide::OperationOutput for ApiError {
    type Inner = Problem;
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.0.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let body = serde_json::to_vec(&self.0).unwrap_or_default();
        let mut response = (status, body).into_response();
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(PROBLEM_JSON));
        response
    }
}

/// An error with its causes as one sentence.
pub(super) fn sentence(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let said = error.to_string();
        if !text.contains(&said) {
            text = format!("{text}: {said}");
        }
        cause = error.source();
    }
    text
}
