//! Errors in the OpenAI format.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use mesh30k_tasks_core::json::parse_untrusted;
use mesh30k_tasks_core::models::{Endpoint, Refusal};
use mesh30k_tasks_core::sse::Event;
use mesh30k_types::failure::{Failure, FailureCode};
use serde_json::{Value, json};

/// A model server's error that is not in the OpenAI format is truncated to this many characters.
const FOREIGN_CHARS_MAX: usize = 2_000;

/// A refusal by the gateway, or the error of a model server.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct OpenAiError {
    pub status: StatusCode,
    /// A stable name for programs, such as `model_not_found`.
    pub code: &'static str,
    /// The mesh's own code, which is more specific than OpenAI's.
    pub failure_code: FailureCode,
    pub message: String,
    /// The request field that caused the error.
    pub param: Option<String>,
    /// The value of `x-should-retry`, which the official clients obey. It is never set once tokens have been paid.
    pub is_retryable: bool,
    /// The model server's own body, which the client receives unchanged.
    original: Option<Box<str>>,
}

impl OpenAiError {
    /// Returns an error that clients must not retry.
    pub fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Self {
        let failure_code = match status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => FailureCode::Forbidden,
            StatusCode::NOT_FOUND => FailureCode::NotFound,
            StatusCode::UNPROCESSABLE_ENTITY => FailureCode::Blocked,
            StatusCode::TOO_MANY_REQUESTS => FailureCode::Busy,
            StatusCode::SERVICE_UNAVAILABLE => FailureCode::Unavailable,
            _ if status.is_client_error() => FailureCode::Invalid,
            _ => FailureCode::Failed,
        };
        Self { status, code, failure_code, message: message.into(), param: None, is_retryable: false, original: None }
    }

    /// 400: the request field `param` is invalid.
    pub fn invalid(param: &str, message: impl Into<String>) -> Self {
        Self { param: Some(param.to_owned()), ..Self::new(StatusCode::BAD_REQUEST, "invalid_value", message) }
    }

    /// 502: the answer is incomplete or malformed.
    pub fn failed(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_GATEWAY, "answer_failed", message)
    }

    /// Sets whether clients should retry.
    #[must_use]
    pub fn retryable(self, is_retryable: bool) -> Self {
        Self { is_retryable, ..self }
    }

    /// Returns the error of a model server. Its errors are free, so clients may retry as they would without the mesh.
    pub(crate) fn of_server(status: u16, body: &[u8]) -> Self {
        let status = StatusCode::from_u16(status).ok().filter(|status| (400..600).contains(&status.as_u16()));
        let status = status.unwrap_or(StatusCode::BAD_GATEWAY);
        let text = String::from_utf8_lossy(body);
        let json = parse_untrusted::<Value>(body).unwrap_or_default();
        let said = json.pointer("/error/message").and_then(Value::as_str);
        let foreign = || format!("the agent answered: {:.FOREIGN_CHARS_MAX$}", text.trim());
        Self {
            original: said.map(|_| text.as_ref().into()),
            is_retryable: status.is_server_error() || matches!(status.as_u16(), 408 | 409 | 429),
            ..Self::new(status, "model_server_error", said.map_or_else(foreign, str::to_owned))
        }
    }

    /// Returns whether the prompt did not fit the model's context window. Servers have no common code for this.
    #[must_use]
    pub fn is_context_overflow(&self) -> bool {
        let text = self.original.as_deref().unwrap_or(&self.message);
        ["context_length", "context length", "context_size", "context size"].iter().any(|sign| text.contains(sign))
    }

    /// Returns the JSON body: `{"error": {"message", "type", "param", "code", "failure_code"}}`.
    #[must_use]
    pub fn body(&self) -> String {
        let kind = match self.status.as_u16() {
            _ if self.code == "insufficient_quota" => self.code,
            429 => "rate_limit_error",
            400..500 => "invalid_request_error",
            _ => "server_error",
        };
        let error = json!({ "message": self.message, "type": kind, "param": self.param, "code": self.code, "failure_code": self.failure_code });
        self.original.as_deref().map_or_else(|| json!({ "error": error }).to_string(), str::to_owned)
    }

    /// Returns the event that ends a stream whose status has already been sent.
    pub(crate) fn event(&self, endpoint: Endpoint) -> Event {
        if endpoint != Endpoint::Responses {
            return Event { name: None, data: self.body() };
        }
        // The specification has the fields at the top level, but the official clients raise only if there is `error`.
        let body = serde_json::from_str::<Value>(&self.body()).unwrap_or_default();
        let code = self.code;
        let message = &self.message;
        let param = &self.param;
        let data =
            json!({ "type": "error", "code": code, "message": message, "param": param, "error": body.get("error") });
        Event { name: Some("error".to_owned()), data: data.to_string() }
    }
}

impl From<Failure> for OpenAiError {
    fn from(failure: Failure) -> Self {
        use FailureCode as Code;
        let (status, code, is_retryable) = match failure.code {
            Code::NotFound => (StatusCode::NOT_FOUND, "model_not_found", false),
            Code::Invalid | Code::Exited => (StatusCode::BAD_REQUEST, "invalid_request", false),
            Code::Forbidden | Code::Frozen | Code::Declined => (StatusCode::FORBIDDEN, "permission_denied", false),
            Code::Budget | Code::LimitReached => (StatusCode::TOO_MANY_REQUESTS, "insufficient_quota", false),
            Code::Busy => (StatusCode::TOO_MANY_REQUESTS, "rate_limit_exceeded", true),
            Code::Absent | Code::Draining | Code::Preempted | Code::Unavailable | Code::Failed | Code::Internal => {
                (StatusCode::SERVICE_UNAVAILABLE, "model_unavailable", true)
            }
            Code::Incomplete | Code::TimedOut => (StatusCode::BAD_GATEWAY, "answer_failed", false),
            Code::Blocked => (StatusCode::UNPROCESSABLE_ENTITY, "output_blocked", false),
        };
        Self { failure_code: failure.code, is_retryable, ..Self::new(status, code, failure.to_string()) }
    }
}

impl From<OpenAiError> for Failure {
    fn from(error: OpenAiError) -> Self {
        Self::new(error.failure_code, error.message)
    }
}

impl From<Refusal> for OpenAiError {
    fn from(Refusal { param, message }: Refusal) -> Self {
        let code = if param.is_some() { "unsupported_parameter" } else { "invalid_json" };
        Self { param, ..Self::new(StatusCode::BAD_REQUEST, code, message) }
    }
}

impl IntoResponse for OpenAiError {
    fn into_response(self) -> Response {
        let retry = [("x-should-retry", self.is_retryable.to_string())];
        (self.status, [(header::CONTENT_TYPE, "application/json")], retry, self.body()).into_response()
    }
}
