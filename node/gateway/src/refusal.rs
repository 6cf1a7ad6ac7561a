//! Why a call came to nothing.

use axum::http::StatusCode;
use mesh30k_api::client::ClientError;

/// One sentence that a person or a model can act on.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Refusal {
    pub(crate) status: StatusCode,
    message: String,
}

impl Refusal {
    pub(crate) fn new(status: StatusCode, message: impl ToString) -> Self {
        Self { status, message: message.to_string() }
    }

    /// The call itself is wrong.
    pub(crate) fn invalid(message: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// The work was ordered and not delivered.
    pub(crate) fn failed(reason: String) -> Self {
        Self::new(StatusCode::BAD_GATEWAY, reason)
    }
}

impl From<ClientError> for Refusal {
    fn from(error: ClientError) -> Self {
        let status = match &error {
            ClientError::Refused(problem) => StatusCode::from_u16(problem.status).ok(),
            _ => None,
        };
        Self::new(status.unwrap_or(StatusCode::BAD_GATEWAY), error)
    }
}
