//! Errors of model calls.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::state::StateError;
use mesh30k_tasks_core::placement::PlacementError;

use crate::refusal::TaskRefusal;
use crate::requester::TaskError;

/// The reason why a model call has no complete answer. An error status from the model server is an answer.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, thiserror::Error)]
pub enum ModelError {
    /// No agent serves the model.
    #[error("{0}")]
    NotFound(String),
    /// The request would fail on every server.
    #[error("{0}")]
    Invalid(String),
    /// A freeze, the safety policy or the agent's allowlist forbids the call.
    #[error("{0}")]
    Forbidden(String),
    /// The spending token or the node's account cannot pay.
    #[error("{0}")]
    Budget(String),
    /// The servers have no room now.
    #[error("{0}")]
    Busy(String),
    /// No server could answer. No token was delivered, so a retry is safe.
    #[error("{0}")]
    Unavailable(String),
    /// The answer broke off after its first token.
    #[error("{0}")]
    Failed(String),
    /// One of the owner's output checks blocked the answer.
    #[error("{0}")]
    Blocked(String),
}

impl ModelError {
    /// Replaces the message and keeps the kind.
    pub(super) fn reworded(mut self, reword: impl FnOnce(&str) -> String) -> Self {
        let (Self::NotFound(text)
        | Self::Invalid(text)
        | Self::Forbidden(text)
        | Self::Budget(text)
        | Self::Busy(text)
        | Self::Unavailable(text)
        | Self::Failed(text)
        | Self::Blocked(text)) = &mut self;
        *text = reword(text);
        self
    }
}

impl From<StateError> for ModelError {
    fn from(error: StateError) -> Self {
        Self::Unavailable(format!("cannot read the ledger: {error}"))
    }
}

impl From<PlacementError> for ModelError {
    fn from(error: PlacementError) -> Self {
        let text = error.to_string();
        match error {
            PlacementError::NoAgent => Self::NotFound(text),
            PlacementError::Inactive { .. } | PlacementError::Restricted(_) => Self::Unavailable(text),
            PlacementError::Frozen(_) | PlacementError::Denied(_) | PlacementError::Jailed(_) => Self::Forbidden(text),
        }
    }
}

impl From<TaskRefusal> for ModelError {
    fn from(refusal: TaskRefusal) -> Self {
        let text = refusal.to_string();
        match refusal {
            TaskRefusal::Busy(_) => Self::Busy(text),
            TaskRefusal::Declined(_) => Self::Forbidden(text),
            TaskRefusal::Invalid(_) | TaskRefusal::Exited { .. } => Self::Invalid(text),
            _ => Self::Unavailable(text),
        }
    }
}

impl From<TaskError> for ModelError {
    fn from(error: TaskError) -> Self {
        let text = error.to_string();
        match error {
            TaskError::NotFound(_) => Self::NotFound(text),
            TaskError::Invalid(_) | TaskError::Conflict(_) => Self::Invalid(text),
            TaskError::Funds(_) | TaskError::Token(_) => Self::Budget(text),
            TaskError::Full(_) | TaskError::Unavailable(_) => Self::Unavailable(text),
        }
    }
}
