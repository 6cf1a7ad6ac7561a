//! The kinds of contribution that earn a share of the emission.

use borsh::{BorshDeserialize, BorshSerialize};
use std::fmt;
use std::str::FromStr;

use crate::types::{Uftns, serde_as_text};

/// Number of contribution kinds.
pub(crate) const KINDS: usize = 9;

/// A kind of contribution. Each kind has its own share of a period's emission.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, std::hash::Hash, BorshSerialize, BorshDeserialize)]
#[allow(missing_docs)]
pub enum Contribution {
    Data,
    Model,
    Research,
    Teaching,
    Governance,
    Safety,
    Hosting,
    Relaying,
    Validating,
}

impl Contribution {
    /// All kinds, in declaration order.
    pub const ALL: [Self; KINDS] = [
        Self::Data,
        Self::Model,
        Self::Research,
        Self::Teaching,
        Self::Governance,
        Self::Safety,
        Self::Hosting,
        Self::Relaying,
        Self::Validating,
    ];

    /// Returns this kind's share of the emission in ppm. The shares sum to 1,000,000.
    #[must_use]
    pub const fn share_ppm(self) -> u64 {
        match self {
            Self::Data | Self::Model | Self::Research => 150_000,
            Self::Teaching | Self::Safety | Self::Hosting | Self::Relaying | Self::Validating => 100_000,
            Self::Governance => 50_000,
        }
    }

    /// Returns whether the ledger pays this kind automatically. Such contributions cannot be claimed.
    #[must_use]
    pub const fn is_automatic(self) -> bool {
        matches!(self, Self::Hosting | Self::Validating)
    }

    /// Returns this kind's share of a period's emission, rounded down.
    #[must_use]
    pub fn share_of(self, emission: Uftns) -> Uftns {
        let share = u128::from(emission.0).saturating_mul(u128::from(self.share_ppm())).checked_div(1_000_000);
        Uftns(u64::try_from(share.unwrap_or(0)).unwrap_or(u64::MAX))
    }

    /// Returns the kind's name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Data => "data",
            Self::Model => "model",
            Self::Research => "research",
            Self::Teaching => "teaching",
            Self::Governance => "governance",
            Self::Safety => "safety",
            Self::Hosting => "hosting",
            Self::Relaying => "relaying",
            Self::Validating => "validating",
        }
    }
}

/// Error parsing a contribution kind.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "contribution `{0}` is not one of data, model, research, teaching, governance, safety, hosting, relaying, validating"
)]
pub struct ContributionError(pub String);

impl fmt::Display for Contribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Contribution {
    type Err = ContributionError;
    fn from_str(text: &str) -> Result<Self, ContributionError> {
        let found = Self::ALL.into_iter().find(|kind| kind.as_str() == text);
        found.ok_or_else(|| ContributionError(text.chars().take(40).collect()))
    }
}

serde_as_text!(Contribution, "enum": Self::ALL);
