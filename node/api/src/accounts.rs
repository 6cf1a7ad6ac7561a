//! `/v1/accounts`: an account's balance and keys.

use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::{AccountId, Height, Uftns};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Response of `GET /v1/accounts/{id}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AccountRow {
    pub account: AccountId,
    /// Spendable balance.
    pub balance_uftns: Uftns,
    /// Remaining starter grant. The grant can only pay fees.
    #[serde(default)]
    pub grant_uftns: Uftns,
    /// Earnings that the ledger still holds. They reach the balance an hour after the host has
    /// published their keys.
    pub locked_earnings_uftns: Uftns,
    /// Total stake, including stake that is unbonding.
    #[serde(default)]
    pub staked_uftns: Uftns,
    /// Nonce of the next transaction that the ledger will execute for the account.
    pub next_nonce: u64,
    /// Nonce to use for a new transaction: the lowest one that is neither used nor pending on this
    /// node.
    pub pending_nonce: u64,
    /// Height of the block at which this data was read.
    pub height: Height,
}

/// Response of `GET /v1/accounts/{id}/keys`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct KeysAnswer {
    pub account: AccountId,
    /// The account's signing policy. Absent until the account signs its first transaction.
    pub policy: Option<KeyPolicy>,
    /// The current operator keys. On a public network, key rotation does not change them.
    pub operators: Vec<PublicKey>,
    /// Height of the block at which this data was read.
    pub height: Height,
}

/// Query parameters of `GET /v1/accounts/{id}/history`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Limit {
    pub limit: Option<usize>,
}
