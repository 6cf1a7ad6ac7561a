//! `/v1/claims`: disputes over parts of tasks.

use mesh30k_ledger::features::escrow::ClaimRecord;
use mesh30k_ledger::types::{EscrowId, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `GET /v1/claims`: those that are still to be decided.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ClaimsAnswer {
    /// Block time of the last final block.
    pub time: TimeMs,
    /// In order of escrow and part.
    pub claims: Vec<ClaimRow>,
    /// Whether there may be more.
    pub is_cut: bool,
}

/// A claim.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ClaimRow {
    /// On which escrow.
    pub escrow: EscrowId,
    /// What is claimed and how it stands.
    pub record: ClaimRecord,
    /// When its present phase ends, freezes so far counted in.
    pub ends: TimeMs,
}
