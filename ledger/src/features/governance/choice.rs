//! Voting options.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::types::serde_as_text;

/// A voter's choice on a proposal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub enum Choice {
    /// In favour.
    Yes,
    /// Against.
    No,
    /// Counts only towards the quorum.
    Abstain,
    /// Against, with a veto. If at least a third of the votes are vetoes, the proposer forfeits the deposit.
    NoWithVeto,
}

/// Error parsing a voting choice.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("choice `{0}` is not one of yes, no, abstain, no-with-veto")]
pub struct ChoiceError(pub String);

impl std::fmt::Display for Choice {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Yes => "yes",
            Self::No => "no",
            Self::Abstain => "abstain",
            Self::NoWithVeto => "no-with-veto",
        })
    }
}

impl std::str::FromStr for Choice {
    type Err = ChoiceError;
    fn from_str(text: &str) -> Result<Self, ChoiceError> {
        [Self::Yes, Self::No, Self::Abstain, Self::NoWithVeto]
            .into_iter()
            .find(|choice| choice.to_string() == text)
            .ok_or_else(|| ChoiceError(text.chars().take(40).collect()))
    }
}

serde_as_text!(Choice, "enum": [Self::Yes, Self::No, Self::Abstain, Self::NoWithVeto]);
