//! `GET /v1/reserve`: the amount to reserve in addition to the price of a task part.

use mesh30k_ledger::types::{AccountId, Hash, Uftns};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Response of `GET /v1/reserve`: the amount to reserve in addition to the price of a task part.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReserveAnswer {
    /// Minimum total. The ledger rejects a smaller reserve.
    pub needed_uftns: Uftns,
    /// Amount reserved for the premium, assuming that the task part costs its full price.
    pub premium_uftns: Uftns,
    /// Amount reserved for the listing's royalty.
    pub royalty_uftns: Uftns,
    /// Amount reserved for the carbon charge.
    pub carbon_uftns: Uftns,
}

/// Query parameters of `GET /v1/reserve`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReserveParams {
    pub account: AccountId,
    pub price_uftns: Uftns,
    /// The listing that the escrow names, if any.
    pub listing: Option<Hash>,
}
