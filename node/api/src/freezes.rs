//! `/v1/freezes`: active freezes.

use mesh30k_ledger::types::{Scope, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One row of `GET /v1/freezes`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FreezeRow {
    /// The frozen scope.
    pub scope: Scope,
    /// Reason given by the operators.
    pub reason: String,
    /// Time at which the freeze expires.
    pub until: TimeMs,
    /// True once the freeze is recorded in a final block. A node applies a freeze before that, as soon as it receives
    /// it.
    pub recorded: bool,
}
