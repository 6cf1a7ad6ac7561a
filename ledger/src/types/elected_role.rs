//! Elected roles: oracle, reviewer and guardian.

use borsh::{BorshDeserialize, BorshSerialize};
use std::fmt;
use std::str::FromStr;

use crate::types::serde_as_text;

/// A role held for a fixed term, assigned in the genesis or by vote. Validators and operators have separate records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, std::hash::Hash, BorshSerialize, BorshDeserialize)]
pub enum ElectedRole {
    /// Reports the carbon intensity of power grids and signals climate emergencies.
    Oracle,
    /// Attests carbon savings and contributions, and reclassifies task purposes.
    Reviewer,
    /// Signals climate emergencies.
    Guardian,
}

/// Error parsing a role name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("role `{0}` is not one of oracle, reviewer, guardian")]
pub struct ElectedRoleError(pub String);

impl fmt::Display for ElectedRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Oracle => "oracle",
            Self::Reviewer => "reviewer",
            Self::Guardian => "guardian",
        })
    }
}

impl FromStr for ElectedRole {
    type Err = ElectedRoleError;
    fn from_str(text: &str) -> Result<Self, ElectedRoleError> {
        [Self::Oracle, Self::Reviewer, Self::Guardian]
            .into_iter()
            .find(|role| role.to_string() == text)
            .ok_or_else(|| ElectedRoleError(text.chars().take(40).collect()))
    }
}

serde_as_text!(ElectedRole, "enum": [Self::Oracle, Self::Reviewer, Self::Guardian]);
