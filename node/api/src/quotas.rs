//! `/v1/quotas`: how much of a capability accounts may use, and what of it they lend.

use mesh30k_ledger::features::quota::{QuotaOffer, QuotaRecord};
use mesh30k_ledger::types::Hash;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One row of `GET /v1/quotas`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct QuotaOfferRow {
    pub offer: Hash,
    /// What is offered or lent.
    pub record: QuotaOffer,
}

/// One capability of `GET /v1/quotas/{account}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct QuotaRow {
    pub capability: String,
    /// As last written; what was used counts in its period only.
    pub record: QuotaRecord,
}
