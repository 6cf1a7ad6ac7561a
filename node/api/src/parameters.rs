//! `/v1/parameters`: what votes may change.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One row of `GET /v1/parameters`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ParameterRow {
    /// Its name; the unit is in it.
    pub name: String,
    /// Value in force.
    pub value: u64,
    /// Least value a vote may set.
    pub min: u64,
    /// Greatest value a vote may set.
    pub max: u64,
}
