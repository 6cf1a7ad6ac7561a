//! `/v1/parameters`: the parameters that governance votes can change.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One row of `GET /v1/parameters`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ParameterRow {
    /// Parameter name, which includes the unit.
    pub name: String,
    /// Current value.
    pub value: u64,
    /// Minimum value that a vote may set.
    pub min: u64,
    /// Maximum value that a vote may set.
    pub max: u64,
}
