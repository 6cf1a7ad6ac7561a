//! `GET /v1/reserve`: what has to be set aside beside the price of a task's part.

use mesh30k_ledger::types::Uftns;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `GET /v1/reserve`: what has to be set aside beside the price of a part.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReserveAnswer {
    /// In all, at least: less is refused.
    pub needed_uftns: Uftns,
    /// In all, so that hosts whose energy is dirtier than is reckoned with are paid as well.
    pub advised_uftns: Uftns,
    /// Of it, for the premium on the whole price.
    pub premium_uftns: Uftns,
    /// For the royalty of the module.
    pub royalty_uftns: Uftns,
    /// For the footprint that so much work is reckoned to have.
    pub carbon_uftns: Uftns,
}
