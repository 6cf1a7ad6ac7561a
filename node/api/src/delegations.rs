//! `/v1/delegations/{account}`: the voting power that an account gives and receives.

use mesh30k_ledger::features::governance::Topic;
use mesh30k_ledger::types::AccountId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum number of delegators listed per topic.
pub const DELEGATORS_MAX: usize = 100;

/// Response of `GET /v1/delegations/{account}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Delegations {
    pub account: AccountId,
    /// One row for each topic.
    pub topics: Vec<DelegationRow>,
}

/// An account's delegations on one topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DelegationRow {
    pub topic: Topic,
    /// The account that votes with this account's power, unless this account votes.
    pub delegate: Option<AccountId>,
    /// Up to 100 accounts that delegate directly to this account.
    pub delegators: Vec<AccountId>,
    /// Whether there are more delegators than listed.
    pub has_more_delegators: bool,
}
