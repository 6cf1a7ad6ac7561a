//! The gateway's error type.

use axum::http::StatusCode;
use mesh30k_client::ClientError;

/// An HTTP status and a one-sentence, actionable error message for a user or a model.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct GatewayError {
    pub(crate) status: StatusCode,
    message: String,
}

impl GatewayError {
    pub(crate) fn new(status: StatusCode, message: impl ToString) -> Self {
        Self { status, message: message.to_string() }
    }

    /// Returns an error for an invalid request.
    pub(crate) fn invalid(message: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// Returns an error for a failure of the gateway itself.
    pub(crate) fn internal(message: impl ToString) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    }

    /// Returns an error for a valid request whose work failed.
    pub(crate) fn failed(reason: String) -> Self {
        Self::new(StatusCode::BAD_GATEWAY, reason)
    }
}

impl From<ClientError> for GatewayError {
    fn from(error: ClientError) -> Self {
        let status = match &error {
            ClientError::Refused(problem) => StatusCode::from_u16(problem.status).ok(),
            _ => None,
        };
        Self::new(status.unwrap_or(StatusCode::BAD_GATEWAY), error)
    }
}
