//! The roles for which an account bonds stake.

use borsh::{BorshDeserialize, BorshSerialize};
use std::fmt;
use std::str::FromStr;

use crate::types::serde_as_text;

/// The role for which stake is bonded.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    std::hash::Hash,
    BorshSerialize,
    BorshDeserialize,
)]
pub enum StakeRole {
    /// Collateral against double signing by a validator.
    Validator,
    /// Collateral against false receipts from a host.
    Host,
    /// Stake of a reviewer. No offence slashes it.
    Reviewer,
}

/// Error parsing a staking role.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("role `{0}` is not one of validator, host, reviewer")]
pub struct StakeRoleError(pub String);

impl fmt::Display for StakeRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Validator => "validator",
            Self::Host => "host",
            Self::Reviewer => "reviewer",
        })
    }
}

impl FromStr for StakeRole {
    type Err = StakeRoleError;
    fn from_str(text: &str) -> Result<Self, StakeRoleError> {
        [Self::Validator, Self::Host, Self::Reviewer]
            .into_iter()
            .find(|role| role.to_string() == text)
            .ok_or_else(|| StakeRoleError(text.chars().take(40).collect()))
    }
}

serde_as_text!(StakeRole, "enum": [Self::Validator, Self::Host, Self::Reviewer]);
