//! `/v1/orders`: what was ordered of whom.

use mesh30k_ledger::features::escrow::Escrow;
use mesh30k_ledger::features::market::OrderRecord;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `GET /v1/orders/{id}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OrderAnswer {
    /// What was ordered of whom.
    pub order: OrderRecord,
    /// Where its money is.
    pub escrow: Escrow,
}
