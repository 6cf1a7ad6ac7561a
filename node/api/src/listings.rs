//! `/v1/listings`: what is offered on the market.

use mesh30k_ledger::features::market::ListingRecord;
use mesh30k_ledger::types::Hash;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `GET /v1/listings/{id}` and one row of `GET /v1/listings?from=`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ListingRow {
    pub listing: Hash,
    /// What it is.
    pub record: ListingRecord,
}
