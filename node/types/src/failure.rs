//! Typed failures: why a task, a model call or a plan's step has no result.
//!
//! A [`Failure`] keeps its [`FailureCode`] on its way from the host to the task record, the plan,
//! the HTTP API and the CLI. Programs decide by the code. The detail is only displayed.
//!
//! A failure from another node is a claim. Pass it through [`Failure::claimed_by_peer`] before
//! using it.

use std::{fmt, io};

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::is_unprintable;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum length of the detail of a failure from another node, in characters.
pub const PEER_DETAIL_CHARS_MAX: usize = 4_096;

/// The reason why a piece of work has no result.
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Failure {
    pub code: FailureCode,
    /// A description for people. Its wording may change in any release.
    pub detail: String,
    /// The exit code of an attached program. If it is set, `detail` is the end of the program's
    /// stderr.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<u8>,
}

/// When the same work may succeed after a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// After a delay, even on the same host.
    Later,
    /// On another host.
    Elsewhere,
    /// After a person has removed the cause, or has decided to pay again.
    Manual,
    /// Only with another input or program.
    Never,
}

macro_rules! codes {
    ($($variant:ident, $constructor:ident, $retry:ident, $meaning:literal;)*) => {
        /// The kind of a [`Failure`].
        #[derive(
            Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema,
        )]
        #[serde(rename_all = "snake_case")]
        pub enum FailureCode {
            $(#[doc = $meaning] $variant,)*
        }

        impl FailureCode {
            /// Every code, in the order of its encoding.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Returns the name that the code has in JSON.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => stringify!($constructor),)*
                }
            }

            /// Returns one or two sentences for the reference.
            pub const fn meaning(self) -> &'static str {
                match self {
                    $(Self::$variant => $meaning,)*
                }
            }

            /// Returns when the same work may succeed.
            pub const fn retry(self) -> Retry {
                match self {
                    $(Self::$variant => Retry::$retry,)*
                }
            }
        }

        impl Failure {
            $(
                /// Returns a failure with the code of the same name.
                pub fn $constructor(detail: impl Into<String>) -> Self {
                    Self::new(FailureCode::$variant, detail)
                }
            )*
        }
    };
}

// The position of a row is its encoding on the wire, so new rows go at the end.
codes! {
    Busy, busy, Later, "The host or agent has no room now. The work has not started.";
    Absent, absent, Later, "The agent is not attached, or its circuit breaker is open. The work \
        has not started.";
    Unavailable, unavailable, Later, "A host or the ledger cannot do the work now, or has interrupted it.";
    Declined, declined, Elsewhere, "The host does not take this work, for example because of its \
        price or its limits.";
    Failed, failed, Elsewhere, "The work failed on its host, or the host's answer was wrong.";
    Internal, internal, Elsewhere, "This node cannot read or write its own data.";
    Frozen, frozen, Manual, "A freeze has stopped the work. It can run again after the thaw.";
    Forbidden, forbidden, Manual, "The safety policy, a penalty or the owner's settings forbid the work.";
    NotFound, not_found, Manual, "No agent, model or file has the given name.";
    Budget, budget, Manual, "The account or the spending token cannot pay.";
    LimitReached, limit_reached, Manual, "The task's spending limit does not cover its next part.";
    TimedOut, timed_out, Manual, "The work did not finish within its timeout.";
    Incomplete, incomplete, Manual, "The work has started and may have been paid, but its result \
        is missing or cut off.";
    Invalid, invalid, Never, "The request, the program or the input is invalid, so the work would \
        fail on every host.";
    Exited, exited, Never, "The program crashed or exited with a non-zero code.";
    Blocked, blocked, Never, "An output check blocked the answer.";
    Draining, draining, Later, "The host takes no new work until its owner resumes it. The work \
        has not started.";
    Preempted, preempted, Later, "The host's owner has stopped the work. This does not count as a failed run.";
    Displaced, displaced, Later, "The job gave way to a more important one. This does not count as \
        a failed run.";
    Incompatible, incompatible, Later, "The host runs another minor release than this node, so the \
        older machine needs an update. The work has not started.";
}

impl Failure {
    /// Returns a failure without an exit code.
    pub fn new(code: FailureCode, detail: impl Into<String>) -> Self {
        Self {
            code,
            detail: detail.into(),
            exit_code: None,
        }
    }

    /// Returns the failure of an attached program that exited with a non-zero code.
    pub const fn of_exit(exit_code: u8, stderr: String) -> Self {
        Self {
            code: FailureCode::Exited,
            detail: stderr,
            exit_code: Some(exit_code),
        }
    }

    /// Puts `context` and a colon before the text, and keeps the code.
    #[must_use]
    pub fn context(self, context: impl fmt::Display) -> Self {
        Self::new(self.code, format!("{context}: {self}"))
    }

    /// Replaces the text and keeps the code.
    #[must_use]
    pub fn reworded(self, reword: impl FnOnce(&str) -> String) -> Self {
        Self::new(self.code, reword(&self.to_string()))
    }

    /// Limits a failure that another node has sent to what a host may claim.
    ///
    /// The detail is shortened and loses its control characters, because it is stored and shown on
    /// terminals. A code that would put the blame on the requester becomes [`FailureCode::Failed`].
    /// A freeze counts only if `is_frozen`, which says that this node itself knows of a freeze that
    /// covers the work.
    #[must_use]
    pub fn claimed_by_peer(self, is_frozen: bool) -> Self {
        use FailureCode::{
            Absent, Blocked, Budget, Busy, Declined, Displaced, Draining, Exited, Failed,
            Forbidden, Frozen, Incompatible, Incomplete, Internal, Invalid, LimitReached, NotFound,
            Preempted, TimedOut, Unavailable,
        };
        let code = match self.code {
            Frozen if !is_frozen => Unavailable,
            // A node of another release never gets a request, so it cannot answer with this.
            Incompatible => Unavailable,
            Internal | NotFound | Budget | LimitReached | TimedOut | Incomplete => Failed,
            Busy | Absent | Unavailable | Declined | Failed | Frozen | Forbidden | Invalid
            | Exited | Blocked | Draining | Preempted | Displaced => self.code,
        };

        let printable = self
            .detail
            .chars()
            .filter(|letter| !is_unprintable(*letter) || *letter == '\n');
        let detail = printable.take(PEER_DETAIL_CHARS_MAX).collect();
        let exit_code = if code == Exited { self.exit_code } else { None };
        Self {
            code,
            detail,
            exit_code,
        }
    }
}

impl FailureCode {
    /// Returns whether the work has certainly had no effect, so that even an at-most-once call may
    /// be sent again.
    pub const fn has_not_started(self) -> bool {
        matches!(
            self,
            Self::Busy | Self::Absent | Self::Draining | Self::Incompatible
        )
    }

    /// Classifies the ledger's rejection of a payment.
    pub const fn of_rejection(rejection: &Rejection) -> Self {
        match rejection {
            Rejection::Frozen { .. } => Self::Frozen,
            Rejection::Denied { .. } => Self::Forbidden,
            _ => Self::Budget,
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.exit_code {
            Some(code) if self.detail.is_empty() => {
                write!(formatter, "the program exited with code {code}")
            }
            Some(code) => write!(
                formatter,
                "the program exited with code {code}: {}",
                self.detail
            ),
            None => formatter.pad(&self.detail),
        }
    }
}

impl std::error::Error for Failure {}

impl fmt::Display for Retry {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(match self {
            Self::Later => "later",
            Self::Elsewhere => "on another host",
            Self::Manual => "after the cause is removed",
            Self::Never => "never",
        })
    }
}

impl From<StateError> for Failure {
    fn from(error: StateError) -> Self {
        Self::internal(format!("cannot read the ledger: {error}"))
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::internal(format!("cannot read or write a file: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_cannot_blame_the_requester() {
        use FailureCode::{Budget, Failed, Internal, LimitReached, NotFound, TimedOut};
        for code in [Budget, LimitReached, TimedOut, Internal, NotFound] {
            assert_eq!(Failure::new(code, "").claimed_by_peer(true).code, Failed);
        }
    }

    #[test]
    fn claimed_freeze_counts_only_if_this_node_knows_of_one() {
        assert_eq!(
            Failure::frozen("").claimed_by_peer(false).code,
            FailureCode::Unavailable
        );
        assert_eq!(
            Failure::frozen("").claimed_by_peer(true).code,
            FailureCode::Frozen
        );
    }

    #[test]
    fn detail_from_a_peer_is_short_and_printable() {
        let hostile = Failure {
            exit_code: Some(3),
            ..Failure::failed("\x1b[2J\u{202e}a\n".repeat(10_000))
        };
        let shown = hostile.claimed_by_peer(false).to_string();
        assert_eq!(shown.len(), PEER_DETAIL_CHARS_MAX);
        assert!(shown.starts_with("[2Ja\n"));
    }

    #[test]
    fn context_keeps_the_code_and_the_exit_code_in_the_text() {
        let failure = Failure::of_exit(3, "the pond is frozen".to_owned()).context("node 2");
        assert_eq!(
            failure,
            Failure::exited("node 2: the program exited with code 3: the pond is frozen")
        );
    }
}
