//! `/v1/stakes`: what accounts answer with.

use mesh30k_ledger::features::staking::BondRecord;
use mesh30k_ledger::types::{AccountId, NodeId, TimeMs, Uftns};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `GET /v1/stakes/{account or node:N}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StakeAnswer {
    /// What it answers with; nothing when it never bonded.
    #[serde(flatten)]
    pub stake: StakeRow,
    /// What it could bond yet.
    pub free_uftns: Uftns,
    /// How long money that is asked back still answers, in ms of block time.
    pub unbonding_ms: u64,
    /// Block time this was read at.
    pub time: TimeMs,
}

/// One row of `GET /v1/stakes?from=`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StakeRow {
    pub account: AccountId,
    /// Its node, if it has one.
    pub node: Option<NodeId>,
    /// What it answers with.
    pub record: BondRecord,
}
