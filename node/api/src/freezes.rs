//! `/v1/freezes`: active freezes.

use mesh30k_ledger::features::freeze::Freezer;
use mesh30k_ledger::types::{Scope, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One row of `GET /v1/freezes`. A scope has one row for each authority that froze it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FreezeRow {
    /// The frozen scope.
    pub scope: Scope,
    /// The authority that ordered the freeze.
    pub by: Freezer,
    /// The operators' reason, or the title of the proposal.
    pub reason: String,
    /// Time at which the freeze expires.
    pub until: TimeMs,
    /// True once the freeze is recorded in a final block. A node applies a freeze before that, as
    /// soon as it receives it.
    pub recorded: bool,
}

impl FreezeRow {
    /// Returns the CLI command that ends the freeze. Operators can thaw only their own freeze;
    /// others take a vote.
    pub fn thaw_command(&self) -> String {
        match self.by {
            Freezer::Operators => format!("mesh30k thaw --scope {} --reason WHY", self.scope),
            Freezer::Guardians(_) | Freezer::Vote(_) => {
                format!("mesh30k gov propose thaw --scope {}", self.scope)
            }
        }
    }
}
