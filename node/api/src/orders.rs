//! `/v1/orders`: market orders.

use mesh30k_ledger::features::escrow::Escrow;
use mesh30k_ledger::features::market::OrderRecord;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Response of `GET /v1/orders/{id}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OrderAnswer {
    /// The market order.
    pub order: OrderRecord,
    /// The escrow that holds the order's payment.
    pub escrow: Escrow,
}
