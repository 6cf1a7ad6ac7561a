//! Errors in the forms that the SDKs of OpenAI and Anthropic understand.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use mesh30k_agents_core::{Endpoint, Vendor};
use mesh30k_models_core::calls::Refusal;
use mesh30k_models_core::sse::Event;
use mesh30k_types::failure::{Failure, FailureCode};
use mesh30k_types::json::parse_untrusted;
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
    /// The value of `x-should-retry`, which the official clients obey. It is never set once tokens
    /// have been paid.
    pub is_retryable: bool,
    /// The model server's own JSON body, which the client receives unchanged.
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
        Self {
            status,
            code,
            failure_code,
            message: message.into(),
            param: None,
            is_retryable: false,
            original: None,
        }
    }

    /// 400: the request field `param` is invalid.
    pub fn invalid(param: &str, message: impl Into<String>) -> Self {
        Self {
            param: Some(param.to_owned()),
            ..Self::new(StatusCode::BAD_REQUEST, "invalid_value", message)
        }
    }

    /// 502: the answer is incomplete or malformed.
    pub fn failed(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_GATEWAY, "answer_failed", message)
    }

    /// Sets whether clients should retry.
    #[must_use]
    pub fn retryable(self, is_retryable: bool) -> Self {
        Self {
            is_retryable,
            ..self
        }
    }

    /// Replaces the message, and with it any body of the model server.
    pub(crate) fn with_message(self, message: String) -> Self {
        Self {
            message,
            original: None,
            ..self
        }
    }

    /// Returns the error of a model server. Its errors are free, so clients may retry as they would
    /// without the mesh.
    pub(crate) fn of_server(status: u16, body: &[u8]) -> Self {
        let status = StatusCode::from_u16(status)
            .ok()
            .filter(|status| (400..600).contains(&status.as_u16()));
        let status = status.unwrap_or(StatusCode::BAD_GATEWAY);

        let text = String::from_utf8_lossy(body);
        let json = parse_untrusted::<Value>(body).unwrap_or_default();
        let server_message = json.pointer("/error/message").and_then(Value::as_str);
        let foreign = || format!("the agent answered: {:.FOREIGN_CHARS_MAX$}", text.trim());

        Self {
            original: json.is_object().then(|| text.as_ref().into()),
            is_retryable: status.is_server_error() || matches!(status.as_u16(), 408 | 409 | 429),
            ..Self::new(
                status,
                "model_server_error",
                server_message.map_or_else(foreign, str::to_owned),
            )
        }
    }

    /// Returns whether the prompt did not fit the model's context window. Servers have no common
    /// code for this.
    pub fn is_context_overflow(&self) -> bool {
        let text = self.original.as_deref().unwrap_or(&self.message);
        [
            "context_length",
            "context length",
            "context_size",
            "context size",
        ]
        .iter()
        .any(|sign| text.contains(sign))
    }

    /// Returns the model server's own body, or else the JSON body in OpenAI's form.
    pub fn body(&self) -> String {
        self.body_for(Vendor::OpenAi)
    }

    /// Returns the response for the SDKs of `vendor`.
    pub fn response_for(&self, vendor: Vendor) -> Response {
        let retry = [("x-should-retry", self.is_retryable.to_string())];
        (
            self.status,
            [(header::CONTENT_TYPE, "application/json")],
            retry,
            self.body_for(vendor),
        )
            .into_response()
    }

    /// Returns the event that ends a stream whose status has already been sent.
    pub(crate) fn event(&self, endpoint: Endpoint) -> Event {
        let vendor = endpoint.info().vendor;
        // Clients would take a server's body without `error` for a part of the answer.
        let original = self
            .original
            .as_deref()
            .and_then(|body| parse_untrusted::<Value>(body.as_bytes()).ok());
        let original = original.filter(|body| body.pointer("/error/message").is_some());
        let mut data = original.unwrap_or_else(|| self.own_body(vendor));

        if endpoint == Endpoint::Responses {
            // The specification has the fields at the top level, but the official clients need
            // `error` to raise.
            let error = data.get("error");
            data = json!({ "code": self.code, "message": self.message, "param": self.param, "error": error });
        } else if vendor == Vendor::OpenAi {
            return Event {
                name: None,
                data: data.to_string(),
            };
        }

        data["type"] = "error".into();
        Event {
            name: Some("error".to_owned()),
            data: data.to_string(),
        }
    }

    fn body_for(&self, vendor: Vendor) -> String {
        self.original
            .as_deref()
            .map_or_else(|| self.own_body(vendor).to_string(), str::to_owned)
    }

    /// Returns `{"error": {"message", "type", "param", "code", "failure_code"}}`. Anthropic's form
    /// also has a `type`.
    fn own_body(&self, vendor: Vendor) -> Value {
        let kind = match (vendor, self.status.as_u16()) {
            (Vendor::OpenAi, _) if self.code == "insufficient_quota" => self.code,
            (Vendor::Anthropic, _) if self.code == "insufficient_quota" => "billing_error",
            (Vendor::Anthropic, 401) => "authentication_error",
            (Vendor::Anthropic, 403) => "permission_error",
            (Vendor::Anthropic, 404) => "not_found_error",
            (Vendor::Anthropic, 413) => "request_too_large",
            (_, 429) => "rate_limit_error",
            (_, 400..500) => "invalid_request_error",
            (Vendor::OpenAi, _) => "server_error",
            (Vendor::Anthropic, _) => "api_error",
        };

        let error = json!({ "message": self.message, "type": kind, "param": self.param, "code": self.code, "failure_code": self.failure_code });
        match vendor {
            Vendor::OpenAi => json!({ "error": error }),
            Vendor::Anthropic => json!({ "type": "error", "error": error }),
        }
    }
}

impl From<Failure> for OpenAiError {
    fn from(failure: Failure) -> Self {
        use FailureCode as Code;
        let (status, code, is_retryable) = match failure.code {
            Code::NotFound => (StatusCode::NOT_FOUND, "model_not_found", false),
            Code::Invalid | Code::Exited => (StatusCode::BAD_REQUEST, "invalid_request", false),
            Code::Forbidden | Code::Frozen | Code::Declined => {
                (StatusCode::FORBIDDEN, "permission_denied", false)
            }
            Code::Budget | Code::LimitReached => {
                (StatusCode::TOO_MANY_REQUESTS, "insufficient_quota", false)
            }
            Code::Busy => (StatusCode::TOO_MANY_REQUESTS, "rate_limit_exceeded", true),
            Code::Absent
            | Code::Draining
            | Code::Incompatible
            | Code::Preempted
            | Code::Displaced
            | Code::Unavailable
            | Code::Failed
            | Code::Internal => (StatusCode::SERVICE_UNAVAILABLE, "model_unavailable", true),
            Code::Incomplete | Code::TimedOut => (StatusCode::BAD_GATEWAY, "answer_failed", false),
            Code::Blocked => (StatusCode::UNPROCESSABLE_ENTITY, "output_blocked", false),
        };

        Self {
            failure_code: failure.code,
            is_retryable,
            ..Self::new(status, code, failure.to_string())
        }
    }
}

impl From<OpenAiError> for Failure {
    fn from(error: OpenAiError) -> Self {
        Self::new(error.failure_code, error.message)
    }
}

impl From<Refusal> for OpenAiError {
    fn from(Refusal { param, message }: Refusal) -> Self {
        let code = if param.is_some() {
            "unsupported_parameter"
        } else {
            "invalid_json"
        };
        Self {
            param,
            ..Self::new(StatusCode::BAD_REQUEST, code, message)
        }
    }
}

impl IntoResponse for OpenAiError {
    fn into_response(self) -> Response {
        self.response_for(Vendor::OpenAi)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_in_a_stream_has_the_form_of_its_endpoint() {
        let event = OpenAiError::failed("cut").event(Endpoint::Messages);
        let data: Value = serde_json::from_str(&event.data).unwrap();
        assert_eq!(event.name.as_deref(), Some("error"));
        assert_eq!(
            [
                &data["type"],
                &data["error"]["type"],
                &data["error"]["message"]
            ],
            ["error", "api_error", "cut"]
        );
        assert_eq!(
            OpenAiError::failed("cut").event(Endpoint::Completions).name,
            None
        );
    }

    #[test]
    fn json_error_of_a_server_keeps_its_form() {
        let body = r#"{"detail": "Not Found"}"#;
        let error = OpenAiError::of_server(404, body.as_bytes());
        assert_eq!(error.body_for(Vendor::Anthropic), body);
        assert!(
            error
                .event(Endpoint::Chat)
                .data
                .starts_with(r#"{"error":{"#)
        );
        assert!(
            OpenAiError::of_server(404, b"no page")
                .body_for(Vendor::Anthropic)
                .contains("not_found_error")
        );
    }
}
