//! Errors of task commands.

use mesh30k_home::tokens::TokenError;
use mesh30k_ledger::state::StateError;
use mesh30k_tasks_core::backlog::QueueFull;
use mesh30k_types::failure::{Failure, FailureCode};

/// The reason why a command on a task was refused.
#[derive(Debug, thiserror::Error)]
pub enum TaskError {
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The task, its output or the agent that it names does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The request does not fit the task's state, or is ambiguous.
    #[error("{0}")]
    Conflict(String),
    /// The paying account has too little money.
    #[error("{0}")]
    Funds(String),
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(transparent)]
    Full(#[from] QueueFull),
    /// The node cannot do this now.
    #[error("{0}")]
    Unavailable(String),
}

impl From<StateError> for TaskError {
    fn from(error: StateError) -> Self {
        Self::Unavailable(format!("cannot read the ledger: {error}"))
    }
}

impl TaskError {
    /// Returns the code that clients get.
    pub const fn code(&self) -> FailureCode {
        match self {
            Self::NotFound(_) => FailureCode::NotFound,
            Self::Invalid(_) | Self::Conflict(_) => FailureCode::Invalid,
            Self::Token(TokenError::File(_) | TokenError::Store(_) | TokenError::Randomness(_)) => {
                FailureCode::Internal
            }
            Self::Funds(_) | Self::Token(_) => FailureCode::Budget,
            Self::Full(_) | Self::Unavailable(_) => FailureCode::Unavailable,
        }
    }
}

impl From<TaskError> for Failure {
    fn from(error: TaskError) -> Self {
        Self::new(error.code(), error.to_string())
    }
}
