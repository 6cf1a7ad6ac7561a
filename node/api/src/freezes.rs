//! `/v1/freezes`: what stands still.

use mesh30k_ledger::types::{Scope, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One row of `GET /v1/freezes`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FreezeRow {
    /// What stands still.
    pub scope: Scope,
    /// Why.
    pub reason: String,
    /// When it ends by itself.
    pub until: TimeMs,
    /// False while the order was received but is not in a final block yet.
    pub recorded: bool,
}
