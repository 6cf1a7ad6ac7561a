//! `/v1/stakes`: the stake that accounts have bonded.

use mesh30k_ledger::features::staking::BondRecord;
use mesh30k_ledger::types::{AccountId, NodeId, TimeMs, Uftns};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Response of `GET /v1/stakes/{account or node:N}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StakeAnswer {
    /// The account's stake. Empty if the account never bonded.
    #[serde(flatten)]
    pub stake: StakeRow,
    /// Balance that is still available for bonding.
    pub free_uftns: Uftns,
    /// Unbonding period, in milliseconds of block time. Withdrawn stake can still be slashed during
    /// this period.
    pub unbonding_ms: u64,
    /// Block time at which this data was read.
    pub time: TimeMs,
}

/// One row of `GET /v1/stakes?from=`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StakeRow {
    pub account: AccountId,
    /// The account's node, if it has one.
    pub node: Option<NodeId>,
    /// The account's stake.
    pub record: BondRecord,
}
