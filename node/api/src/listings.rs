//! `/v1/listings`: fixed-price market listings.

use mesh30k_ledger::features::market::ListingRecord;
use mesh30k_ledger::types::Hash;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Response to `GET /v1/listings/{id}`, and one row of `GET /v1/listings?from=`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ListingRow {
    pub listing: Hash,
    /// The listing's terms and state.
    pub record: ListingRecord,
}
