//! Properties that an account can declare about itself.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

use crate::types::Region;

/// A property that an account can declare.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Declaration {
    /// The account's location. Determines discounts, premiums and priority.
    Region(Region),
    /// The node's share of energy from on-site or contracted renewables, in parts per million.
    RenewablePpm(u32),
}

impl fmt::Display for Declaration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Region(region) => write!(f, "region {region}"),
            Self::RenewablePpm(ppm) => write!(f, "renewable share of {ppm} ppm"),
        }
    }
}
