//! Properties that an account can declare about itself.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

use crate::types::{Hardware, Purpose, Region, Zone, percent};

/// A property that an account can declare.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Declaration {
    /// The account's location. Determines the premium, priority and the baseline for carbon
    /// savings.
    Region(Region),
    /// The node's share of energy from on-site or contracted renewables, in parts per million.
    RenewablePpm(u32),
    /// The grid zone that powers the node. It replaces the node's country in carbon accounting.
    Zone(Zone),
    /// The node's hardware.
    Hardware(Hardware),
    /// A purpose of the account's tasks. The attestation lasts for `term_ms`.
    Purpose(Purpose),
}

impl fmt::Display for Declaration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Region(region) => write!(f, "region {region}"),
            Self::RenewablePpm(ppm) => write!(f, "renewable share of {}", percent((*ppm).into())),
            Self::Zone(zone) => write!(f, "grid zone {zone}"),
            Self::Hardware(hardware) => write!(
                f,
                "hardware with {} g of embodied CO2e",
                hardware.embodied_g
            ),
            Self::Purpose(purpose) => write!(f, "purpose {purpose}"),
        }
    }
}
