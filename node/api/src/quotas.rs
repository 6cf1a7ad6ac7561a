//! `/v1/quotas`: each account's quota per capability, and quota offers and loans.

use mesh30k_ledger::features::quota::{QuotaOffer, QuotaRecord};
use mesh30k_ledger::types::Hash;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One row of `GET /v1/quotas`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct QuotaOfferRow {
    pub offer: Hash,
    /// The offer or loan.
    pub record: QuotaOffer,
}

/// One row of `GET /v1/quotas/{account}`: the quota for one capability.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct QuotaRow {
    pub capability: String,
    /// The quota record as last written. Its usage applies only to the period that it names.
    pub record: QuotaRecord,
}
