//! Process exit codes, and the mapping from errors to them.

use mesh30k_api::problem::Problem;
use mesh30k_chain::database::DatabaseError;
use mesh30k_client::ClientError;
use mesh30k_client::events::EventsError;
use mesh30k_client::gateway::GatewayError;
use mesh30k_client::journal::JournalError;
use mesh30k_client::transaction_file::FileError;
use mesh30k_client::wallet::WalletError;
use mesh30k_node::NodeError;
use mesh30k_node::data_format::FormatError;
pub(crate) use mesh30k_terminal::UsageError;
use mesh30k_text::ReadError;
use mesh30k_types::failure::{Failure, FailureCode};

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
    /// A plan's run is paused.
    Paused = 6,
    /// A transaction was sent, and may still take effect.
    Pending = 7,
    /// The awaited proposal lost its vote.
    ProposalRejected = 8,
    /// The awaited proposal ended without effect for another reason.
    ProposalAbandoned = 9,
    /// A command that exits with a program's code failed itself. `docker run` and `timeout` use the
    /// same code.
    MeshFailed = 125,
    /// 128 plus SIGINT.
    Interrupted = 130,
    /// 128 plus SIGPIPE.
    ClosedStdout = 141,
}

/// Every exit code with its meaning, for the generated reference.
pub(crate) const EXIT_CODES: [(i32, &str); 13] = [
    (ExitCode::Done as i32, "success"),
    (ExitCode::Failed as i32, "the command failed"),
    (ExitCode::Usage as i32, "the arguments are invalid"),
    (ExitCode::Unreachable as i32, "no node is reachable"),
    (
        ExitCode::Refused as i32,
        "the node or the ledger refused the request",
    ),
    (
        mesh30k_runtime::supervise::EXIT_CRITICAL_FAILURE,
        "the node crashed and can be restarted",
    ),
    (
        ExitCode::Paused as i32,
        "`plan run` or `plan wait` ended because the run is paused",
    ),
    (
        ExitCode::Pending as i32,
        "a transaction is pending, and may still take effect",
    ),
    (
        ExitCode::ProposalRejected as i32,
        "`gov watch` ended because the proposal was rejected",
    ),
    (
        ExitCode::ProposalAbandoned as i32,
        "`gov watch` ended because the proposal was withdrawn, cancelled or rolled back, or failed",
    ),
    (
        ExitCode::MeshFailed as i32,
        "`mesh30k run`, `wait`, `result` or `retry` failed; these commands otherwise exit with the \
         program's code",
    ),
    (
        ExitCode::Interrupted as i32,
        "`mesh30k run` was interrupted and cancelled its task, or `plan run` stopped watching",
    ),
    (
        ExitCode::ClosedStdout as i32,
        "stdout was closed before a task's output ended",
    ),
];

/// Ends the process with this code. The command has already printed everything that it has to say.
#[derive(Debug, thiserror::Error)]
#[error("exit code {0}")]
pub(crate) struct ProgramExit(pub(crate) u8);

/// An error for a request that the CLI refuses to send. Such a request would be rejected or would
/// harm the user.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct RefusedError(pub(crate) String);

/// An error for a signed command that may still take effect.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct PendingError(pub(crate) String);

/// An error indicating that the default node (the most recently joined one) is not running.
#[derive(Debug, thiserror::Error)]
#[error(
    "the node in {0} is not running; start it with `{1}`, or select another with --network or --api"
)]
pub(crate) struct StoppedError(pub(crate) std::path::PathBuf, pub(crate) String);

/// An error indicating that this user has no node, and has named none.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct NoNodeError(pub(crate) String);

impl ExitCode {
    /// Returns the exit code for the first recognised error in the chain of causes.
    pub(crate) fn of(error: &anyhow::Error) -> Self {
        error
            .chain()
            .find_map(Self::of_cause)
            .unwrap_or(Self::Failed)
    }

    /// Returns the code in the JSON form of an error that has no more specific one.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Usage => "usage",
            Self::Unreachable => "unreachable",
            Self::Refused => "refused",
            Self::Pending => "pending",
            Self::Done
            | Self::Failed
            | Self::Paused
            | Self::ProposalRejected
            | Self::ProposalAbandoned
            | Self::MeshFailed
            | Self::Interrupted
            | Self::ClosedStdout => "failed",
        }
    }

    /// Returns the exit code for work that has no result: a task, a model call, a turn of a chat or
    /// a plan's run.
    ///
    /// A command that exits with a program's code uses [`Self::MeshFailed`] instead, because
    /// programs use these codes too.
    pub(crate) const fn of_failure(code: FailureCode) -> Self {
        use FailureCode::{
            Absent, Blocked, Budget, Busy, Declined, Displaced, Draining, Exited, Failed,
            Forbidden, Frozen, Incompatible, Incomplete, Internal, Invalid, LimitReached, NotFound,
            Preempted, TimedOut, Unavailable,
        };
        match code {
            Busy | Absent | Draining | Declined | Frozen | Forbidden | NotFound | Budget
            | LimitReached | Invalid | Incompatible => Self::Refused,
            Unavailable | Preempted | Displaced | Failed | Internal | TimedOut | Incomplete
            | Exited | Blocked => Self::Failed,
        }
    }

    fn of_cause(cause: &(dyn std::error::Error + 'static)) -> Option<Self> {
        if cause.is::<UsageError>()
            || matches!(
                cause.downcast_ref(),
                Some(ReadError::TooLarge { .. } | ReadError::NotText { .. })
            )
        {
            return Some(Self::Usage);
        }
        if let Some(failure) = cause.downcast_ref::<Failure>() {
            return Some(Self::of_failure(failure.code));
        }
        if cause.is::<StoppedError>()
            || cause.is::<NoNodeError>()
            || cause.is::<crate::failover::UnresponsiveError>()
        {
            return Some(Self::Unreachable);
        }

        if cause.is::<PendingError>() {
            return Some(Self::Pending);
        }
        if cause.is::<RefusedError>()
            || matches!(
                cause.downcast_ref(),
                Some(NodeError::Removed(_) | NodeError::Database(DatabaseError::Lost { .. }))
            )
        {
            return Some(Self::Refused);
        }
        if cause
            .downcast_ref::<FormatError>()
            .is_some_and(FormatError::is_permanent)
        {
            return Some(Self::Refused);
        }

        if let Some(error) = cause.downcast_ref::<ClientError>() {
            return Self::of_client(error);
        }

        // Match `#[error(transparent)]` variants explicitly. Their wrapped errors do not appear in
        // the chain of causes.
        if let Some(error) = cause.downcast_ref::<WalletError>() {
            return Self::of_wallet(error);
        }
        if let Some(error) = cause.downcast_ref::<JournalError>() {
            return Self::of_journal(error);
        }
        if let Some(error) = cause.downcast_ref::<EventsError>() {
            return Self::of_event(error);
        }
        match cause.downcast_ref::<FileError>()? {
            FileError::Client(error) => Self::of_client(error),
            FileError::SshAgent(_) => None,
            FileError::Malformed(_) | FileError::OtherTransaction => Some(Self::Usage),
            _ => Some(Self::Refused),
        }
    }

    const fn of_event(error: &EventsError) -> Option<Self> {
        match error {
            EventsError::Client(error) | EventsError::Lost { source: error, .. } => {
                Self::of_client(error)
            }
            EventsError::TooSoon { .. } => Some(Self::Refused),
            EventsError::NoSummary { .. }
            | EventsError::NoRandomness(_)
            | EventsError::SshAgent(_) => None,
        }
    }

    const fn of_client(error: &ClientError) -> Option<Self> {
        match error {
            ClientError::Unreachable { .. } => Some(Self::Unreachable),
            ClientError::Refused(Problem {
                failure_code: Some(code),
                ..
            }) => Some(Self::of_failure(*code)),
            ClientError::Refused(_) | ClientError::Gateway(GatewayError::Fork(_)) => {
                Some(Self::Refused)
            }
            ClientError::Gateway(GatewayError::NoAnswer { .. } | GatewayError::NeedsNode) => {
                Some(Self::Unreachable)
            }
            ClientError::Unexpected { .. } | ClientError::Encode(_) | ClientError::File { .. } => {
                None
            }
        }
    }

    const fn of_journal(error: &JournalError) -> Option<Self> {
        match error {
            JournalError::Wallet(error) => Self::of_wallet(error),
            JournalError::EqualIsPending { .. } => Some(Self::Pending),
            JournalError::EqualWasExecuted { .. } => Some(Self::Refused),
            JournalError::KeyReused => Some(Self::Usage),
            JournalError::File { .. } => None,
        }
    }

    const fn of_wallet(error: &WalletError) -> Option<Self> {
        match error {
            WalletError::Client(error) => Self::of_client(error),
            WalletError::Rejected { .. } => Some(Self::Refused),
            WalletError::NotFinal { .. } | WalletError::Unconfirmed { .. } => Some(Self::Pending),
            WalletError::Randomness(_) | WalletError::SshAgent(_) | WalletError::Unrecorded(_) => {
                None
            }
        }
    }
}

impl From<ExitCode> for std::process::ExitCode {
    fn from(code: ExitCode) -> Self {
        Self::from(code as u8)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_code_depends_only_on_the_failure_code() {
        for (code, expected) in [
            (FailureCode::Frozen, ExitCode::Refused),
            (FailureCode::Exited, ExitCode::Failed),
        ] {
            let failure =
                anyhow::Error::new(Failure::new(code, "frozen")).context("asking a model");
            assert_eq!(ExitCode::of(&failure), expected);
            let problem = serde_json::json!({ "type": "", "title": "", "status": 422, "detail": "frozen", "failure_code": code });
            let refused = ClientError::Refused(serde_json::from_value(problem).unwrap());
            assert_eq!(ExitCode::of(&refused.into()), expected);
        }
    }
}
