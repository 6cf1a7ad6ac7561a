//! Reasons why a host does not deliver a part.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_blobs::BlobError;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::AgentId;
use mesh30k_sandbox::SandboxError;
use mesh30k_tasks_core::attached::WorkError;
use mesh30k_tasks_core::placement::PlacementError;

/// The end of the refusal of an order for an agent that the host does not have.
pub(crate) const DETACHED: &str = "is no longer attached at this price";

/// The reason why a host does not deliver a part. The variant tells the requester what to do next.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, thiserror::Error)]
pub enum TaskRefusal {
    /// The host or agent has no room now. The requester may wait for it.
    #[error("{0}")]
    Busy(String),
    /// The host cannot start now, or not with this agent. The requester may try again with a new offer.
    #[error("{0}")]
    Unavailable(String),
    /// The host does not take this order, for example because of its price or its limits.
    #[error("{0}")]
    Declined(String),
    /// The run failed on this host, and may succeed on another.
    #[error("{0}")]
    Failed(String),
    /// The work would fail on every host.
    #[error("{0}")]
    Invalid(String),
    /// An attached program exited with a non-zero code. `stderr` is the end of its error output.
    #[error("the program exited with code {code}: {stderr}")]
    Exited { code: u8, stderr: String },
}

impl TaskRefusal {
    /// Classifies the failure of an attached agent.
    pub(crate) fn of_agent(agent: AgentId, error: WorkError) -> Self {
        let text = format!("agent {agent}: {error}");
        match error {
            WorkError::Absent | WorkError::BreakerOpen => Self::Unavailable(text),
            WorkError::Busy => Self::Busy(text),
            WorkError::Failed { retry: true, .. } | WorkError::Lost | WorkError::NoLease => Self::Failed(text),
            WorkError::Failed { reason, exit_code: Some(code @ 1..), .. } => Self::Exited { code, stderr: reason },
            WorkError::Failed { .. } | WorkError::Blocked(_) => Self::Invalid(text),
        }
    }
}

impl From<PlacementError> for TaskRefusal {
    fn from(obstacle: PlacementError) -> Self {
        Self::Unavailable(obstacle.to_string())
    }
}

impl From<SandboxError> for TaskRefusal {
    fn from(error: SandboxError) -> Self {
        match error {
            SandboxError::BadModule(_) => Self::Invalid(error.to_string()),
            SandboxError::Busy(_) => Self::Busy(error.to_string()),
            SandboxError::Stopped(_) | SandboxError::Host(_) => Self::Failed(error.to_string()),
        }
    }
}

impl From<BlobError> for TaskRefusal {
    fn from(error: BlobError) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<StateError> for TaskRefusal {
    fn from(error: StateError) -> Self {
        Self::Failed(format!("cannot read the ledger: {error}"))
    }
}

impl From<std::io::Error> for TaskRefusal {
    fn from(error: std::io::Error) -> Self {
        Self::Failed(format!("cannot read or write a task's file: {error}"))
    }
}
