//! `/v1/roles`: the accounts that hold ledger roles.

use mesh30k_ledger::features::governance::ElectedRole;
use mesh30k_ledger::types::{AccountId, NodeId, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One row of `GET /v1/roles`: a current role assignment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RoleHolderRow {
    pub role: ElectedRole,
    pub account: AccountId,
    /// The account's node, if it has one.
    pub node: Option<NodeId>,
    /// Start of the term of office.
    pub since: TimeMs,
    /// End of the term of office. Absent in a private mesh, which has no terms.
    pub until: Option<TimeMs>,
    /// Number of consecutive terms, including this one.
    pub consecutive_terms: u32,
}
