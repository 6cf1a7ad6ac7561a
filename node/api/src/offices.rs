//! `/v1/offices`: who holds which office.

use mesh30k_ledger::features::governance::Office;
use mesh30k_ledger::types::{AccountId, NodeId, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One row of `GET /v1/offices`: a term that runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OfficeRow {
    pub office: Office,
    pub account: AccountId,
    /// Its node, if it has one.
    pub node: Option<NodeId>,
    /// When the term began.
    pub since: TimeMs,
    /// When it ends.
    pub until: TimeMs,
}
