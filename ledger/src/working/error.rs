//! The error type of operation execution.

use crate::rejection::Rejection;
use crate::state::StateError;

/// The reason an operation failed.
#[derive(Debug)]
pub(crate) enum ExecError {
    /// The ledger rules rejected the operation.
    Rejected(Rejection),
    /// The state cannot be read. This is a local fault, not the transaction's.
    State(StateError),
}

impl ExecError {
    /// Converts to a state error. Use it for automatic payouts of reserved funds. These must never
    /// be rejected, so a rejection is reported as state corruption.
    pub(crate) fn into_state_error(self, key: &[u8]) -> StateError {
        match self {
            Self::State(error) => error,
            Self::Rejected(rejection) => StateError::Corrupt {
                key: hex::encode(key),
                reason: rejection.to_string(),
            },
        }
    }
}

impl From<Rejection> for ExecError {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

impl From<StateError> for ExecError {
    fn from(error: StateError) -> Self {
        Self::State(error)
    }
}
