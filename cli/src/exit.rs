//! Process exit codes, and the mapping from errors to them.

use mesh30k_client::ClientError;
use mesh30k_client::events::EventsError;
use mesh30k_client::operations::OperationError;
use mesh30k_client::tasks::TaskError;
use mesh30k_client::wallet::WalletError;

/// The documented exit codes. In addition, a crashed node exits with
/// [`mesh30k_runtime::supervise::EXIT_CRITICAL_FAILURE`] (5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExitCode {
    Done = 0,
    /// The command failed.
    Failed = 1,
    /// The arguments are invalid.
    Usage = 2,
    /// No node is reachable.
    Unreachable = 3,
    /// The node or the ledger refused the request.
    Refused = 4,
}

/// Every exit code with its meaning, for the generated reference.
pub(crate) const EXIT_CODES: [(i32, &str); 6] = [
    (ExitCode::Done as i32, "success"),
    (ExitCode::Failed as i32, "the command failed"),
    (ExitCode::Usage as i32, "the arguments are invalid"),
    (ExitCode::Unreachable as i32, "no node is reachable"),
    (ExitCode::Refused as i32, "the node or the ledger refused the request"),
    (mesh30k_runtime::supervise::EXIT_CRITICAL_FAILURE, "the node crashed and can be restarted"),
];

/// An error for arguments that parse but are invalid.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct UsageError(pub(crate) String);

/// An error for a request that the CLI refuses to send. Such a request would be rejected or would harm the user.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct RefusedError(pub(crate) String);

/// An error indicating that the default node (the most recently joined one) is not running.
#[derive(Debug, thiserror::Error)]
#[error("the node in {0} is not running; start it with `mesh30k join`, or select another with --api")]
pub(crate) struct StoppedError(pub(crate) std::path::PathBuf);

impl ExitCode {
    /// Returns the exit code for the first recognised error in the chain of causes.
    pub(crate) fn of(error: &anyhow::Error) -> Self {
        error.chain().find_map(Self::of_cause).unwrap_or(Self::Failed)
    }

    fn of_cause(cause: &(dyn std::error::Error + 'static)) -> Option<Self> {
        if cause.is::<UsageError>() {
            return Some(Self::Usage);
        }
        if cause.is::<StoppedError>() || cause.is::<crate::failover::UnresponsiveError>() {
            return Some(Self::Unreachable);
        }
        if cause.is::<RefusedError>() {
            return Some(Self::Refused);
        }
        if let Some(error) = cause.downcast_ref::<ClientError>() {
            return Self::of_client(error);
        }
        // Match `#[error(transparent)]` variants explicitly. Their wrapped errors do not appear in the chain of causes.
        if let Some(error) = cause.downcast_ref::<WalletError>() {
            return Self::of_wallet(error);
        }
        if let Some(error) = cause.downcast_ref::<EventsError>() {
            return Self::of_event(error);
        }
        match cause.downcast_ref::<OperationError>() {
            Some(OperationError::Event(error)) => return Self::of_event(error),
            Some(OperationError::Client(error)) => return Self::of_client(error),
            Some(OperationError::Work(error)) => return Self::of_work(error),
            Some(OperationError::NoMatchingAgent) => return Some(Self::Refused),
            Some(OperationError::Pipeline(_)) => return Some(Self::Usage),
            None => {}
        }
        cause.downcast_ref::<TaskError>().and_then(Self::of_work)
    }

    const fn of_work(error: &TaskError) -> Option<Self> {
        match error {
            TaskError::Client(error)
            | TaskError::Part { source: error, .. }
            | TaskError::Sealed { source: error, .. } => Self::of_client(error),
            TaskError::Wallet(error) => Self::of_wallet(error),
            TaskError::UnknownModule(_) | TaskError::TooFewLines { .. } | TaskError::Parts(_) => Some(Self::Usage),
            TaskError::Answer { .. } | TaskError::Receipt { .. } => None,
        }
    }

    const fn of_event(error: &EventsError) -> Option<Self> {
        match error {
            EventsError::Client(error) | EventsError::Lost { source: error, .. } => Self::of_client(error),
            EventsError::TooSoon { .. } => Some(Self::Refused),
            EventsError::NoSummary { .. } | EventsError::NoRandomness(_) => None,
        }
    }

    const fn of_client(error: &ClientError) -> Option<Self> {
        match error {
            ClientError::Unreachable { .. } => Some(Self::Unreachable),
            ClientError::Refused(_) => Some(Self::Refused),
            ClientError::Unexpected { .. } => None,
        }
    }

    const fn of_wallet(error: &WalletError) -> Option<Self> {
        match error {
            WalletError::Client(error) => Self::of_client(error),
            WalletError::Rejected { .. } => Some(Self::Refused),
            WalletError::Chain(_) | WalletError::NotFinal { .. } => None,
        }
    }
}

impl From<ExitCode> for std::process::ExitCode {
    fn from(code: ExitCode) -> Self {
        Self::from(code as u8)
    }
}
