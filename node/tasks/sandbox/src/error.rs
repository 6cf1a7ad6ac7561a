//! Errors of the sandbox.

use std::fmt::Display;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::plain_line;
use mesh30k_tasks_core::host::queue::Displacer;
use mesh30k_types::failure::Failure;

/// The reason why a job has no result. A program that crashes or reaches one of the job's limits
/// does have a result.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, thiserror::Error)]
pub enum SandboxError {
    /// The module or the job is invalid. Every host gives this error.
    #[error("{0}")]
    BadModule(String),
    /// The queue is full.
    #[error("{0}")]
    Busy(String),
    /// The job reached a limit of this host: time, stack, memory or a limit of the compiler.
    /// Another host may succeed.
    #[error("{0}")]
    Stopped(String),
    /// The host failed, for example with an I/O error, a full disk or a crashed worker.
    #[error("{0}")]
    Host(String),
    /// A held run was frozen, or has missed its start time.
    #[error("{0}")]
    NotStarted(String),
    /// The run was stopped for a more important job.
    #[error("the job gave way to one for {}", .0.purpose)]
    Displaced(Displacer),
}

impl SandboxError {
    /// Returns a function that turns an error into [`Self::Host`], with the text "cannot `action`".
    pub(crate) fn cannot<E: Display>(action: impl Display) -> impl FnOnce(E) -> Self {
        move |error| Self::Host(format!("cannot {action}: {error}"))
    }

    /// Makes an error from an untrusted source safe to print.
    pub(crate) fn sanitized(mut self) -> Self {
        let (Self::BadModule(text)
        | Self::Busy(text)
        | Self::Stopped(text)
        | Self::Host(text)
        | Self::NotStarted(text)) = &mut self
        else {
            return Self::Host("the worker claims that its job was displaced".to_owned());
        };
        *text = printable(text);
        self
    }
}

impl From<SandboxError> for Failure {
    fn from(error: SandboxError) -> Self {
        match error {
            SandboxError::BadModule(detail) => Self::invalid(detail),
            SandboxError::NotStarted(detail) => Self::unavailable(detail),
            SandboxError::Displaced(_) => Self::displaced(error.to_string()),
            SandboxError::Busy(detail) => Self::busy(detail),
            SandboxError::Stopped(detail) | SandboxError::Host(detail) => Self::failed(detail),
        }
    }
}

/// Maximum length of a text that comes from a worker, in characters.
const TEXT_CHARS_MAX: usize = 500;

/// Shortens a text, and replaces control characters such as terminal escapes with spaces.
pub(crate) fn printable(text: &str) -> String {
    plain_line(&format!("{:.TEXT_CHARS_MAX$}", text.trim()))
}
