//! `/v1/parameters` and `/v1/constitution`: the parameters that votes can change, and the limits
//! that they cannot.

use mesh30k_ledger::features::governance::{Constitution, Topic, Track};
use mesh30k_ledger::types::Uftns;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One row of `GET /v1/parameters`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ParameterRow {
    /// Parameter name, which includes the unit.
    pub name: String,
    /// What the parameter controls.
    pub description: String,
    /// Current value.
    pub value: u64,
    /// Current value as people write it, such as `3 d` or `33.4 %`.
    pub readable: String,
    /// Minimum value that a vote may set, including the floor.
    pub min: u64,
    /// Maximum value that a vote may set.
    pub max: u64,
    /// The minimum that the genesis fixes for this network, if that is above the usual minimum.
    pub floor: Option<u64>,
    /// The track of a proposal that changes this parameter.
    pub track: Track,
    /// The topic of a proposal that changes this parameter.
    pub topic: Topic,
    /// Whether a canary may try a new value on some sectors first.
    pub is_tunable: bool,
}

/// Response of `GET /v1/constitution`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ConstitutionAnswer {
    /// The limits that the genesis fixes.
    pub constitution: Constitution,
    /// The amount that the ordinary track may still pay from the treasury in this quarter.
    pub treasury_allowance_uftns: Uftns,
}
