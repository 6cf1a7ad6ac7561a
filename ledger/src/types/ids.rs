//! Numeric ids and counters.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

use super::serde_as_text;

/// Error parsing an id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{kind} `{text}` is not {form}")]
pub struct IdError {
    /// The kind of id expected.
    pub kind: &'static str,
    /// The input text.
    pub text: String,
    /// The expected format.
    pub form: &'static str,
}

macro_rules! number {
    ($(#[$doc:meta])* $name:ident, $inner:ty, $kind:literal) => {
        $(#[$doc])*
        #[derive(
            Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, std::hash::Hash,
            BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema,
        )]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl $name {
            /// Returns the next value, saturating at the maximum.
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0.saturating_add(1))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl FromStr for $name {
            type Err = IdError;
            fn from_str(text: &str) -> Result<Self, IdError> {
                text.parse().map(Self).map_err(|_| IdError {
                    kind: $kind,
                    text: text.chars().take(40).collect(),
                    form: "a whole number",
                })
            }
        }
    };
}

number!(
    /// A node's sequential id on the ledger. Starts at 1 and is never reused.
    NodeId,
    u64,
    "node"
);
number!(
    /// An agent's sequential id on the ledger. Starts at 1 and is never reused.
    AgentId,
    u64,
    "agent"
);
number!(
    /// A sector id, starting at 0.
    SectorId,
    u32,
    "sector"
);
number!(
    /// A proposal's sequential id, starting at 1.
    ProposalId,
    u64,
    "proposal"
);
number!(
    /// A block height. The first block after the genesis has height 1.
    Height,
    u64,
    "height"
);
number!(
    /// An epoch number. It increases with each change of the validator set.
    Epoch,
    u32,
    "epoch"
);
number!(
    /// A round number. It increases with each restart of the chain.
    Round,
    u32,
    "round"
);
/// A cluster id: a sector and an index within it, written `sector-index`.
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
pub struct ClusterId {
    /// The cluster's sector.
    pub sector: SectorId,
    /// Index within the sector, starting at 0.
    pub index: u32,
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}-{}", self.sector, self.index))
    }
}

impl FromStr for ClusterId {
    type Err = IdError;
    fn from_str(text: &str) -> Result<Self, IdError> {
        let refused = || IdError {
            kind: "cluster",
            text: text.chars().take(40).collect(),
            form: "sector-index, such as 0-2",
        };
        let (sector, index) = text.split_once('-').ok_or_else(refused)?;
        Ok(Self {
            sector: sector.parse().map_err(|_| refused())?,
            index: index.parse().map_err(|_| refused())?,
        })
    }
}

serde_as_text!(ClusterId, "pattern": "^[0-9]+-[0-9]+$");
