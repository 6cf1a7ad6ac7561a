//! The questions that `ask` and `gather` events can put to agents.

use std::fmt;
use std::str::FromStr;

/// A question that every agent can answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuestionKind {
    /// The agent's context hash, which covers the chain, its operators and its arrival parameters.
    ContextHash,
    /// The agent's class.
    Class,
    /// Whether the agent is active, frozen or offline.
    State,
    /// The hash of the event's input.
    Digest,
}

/// Error returned when a string is not a known question.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "unknown question {0:?}; agents answer context_hash, class, state and digest. To call an agent \
     by name, use `mesh30k run`"
)]
pub struct UnknownQuestion(String);

impl QuestionKind {
    /// All questions.
    pub const ALL: [Self; 4] = [Self::ContextHash, Self::Class, Self::State, Self::Digest];

    /// Returns the name that appears in the first line of an event's payload.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ContextHash => "context_hash",
            Self::Class => "class",
            Self::State => "state",
            Self::Digest => "digest",
        }
    }
}

impl fmt::Display for QuestionKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for QuestionKind {
    type Err = UnknownQuestion;

    fn from_str(text: &str) -> Result<Self, UnknownQuestion> {
        let known = Self::ALL.into_iter().find(|kind| kind.name() == text);
        known.ok_or_else(|| UnknownQuestion(text.chars().take(40).collect()))
    }
}
