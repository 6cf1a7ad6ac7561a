//! `/v1/claims`: disputes over parts of tasks.

use mesh30k_ledger::features::escrow::ClaimRecord;
use mesh30k_ledger::types::{EscrowId, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Response to `GET /v1/claims`: the undecided claims.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ClaimsAnswer {
    /// Block time of the last final block.
    pub time: TimeMs,
    /// The claims, sorted by escrow and part.
    pub claims: Vec<ClaimRow>,
    /// Whether more claims may exist than are listed.
    pub is_truncated: bool,
}

/// A payment claim on an escrow.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ClaimRow {
    /// The escrow that the claim is against.
    pub escrow: EscrowId,
    /// The claim and its status.
    pub record: ClaimRecord,
    /// End of the claim's current phase, extended by the time spent frozen so far.
    pub ends: TimeMs,
}
