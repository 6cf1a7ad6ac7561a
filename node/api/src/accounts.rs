//! `/v1/accounts`: an account's balance, keys, reputation and roles.

use mesh30k_ledger::features::auction::CalibrationRecord;
use mesh30k_ledger::features::content::{ContentRecord, Impact};
use mesh30k_ledger::features::governance::{ElectedRole, TermRecord};
use mesh30k_ledger::features::reputation::ReputationRecord;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::query::AutomaticRewards;
use mesh30k_ledger::types::{AccountId, Hash, Height, TimeMs, Uftns};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::contributions::ContributionRow;

/// Response of `GET /v1/accounts/{id}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AccountRow {
    pub account: AccountId,
    /// Spendable balance.
    pub balance_uftns: Uftns,
    /// Remaining starter grant. The grant can only pay fees.
    #[serde(default)]
    pub grant_uftns: Uftns,
    /// Nonce of the next transaction that the ledger will execute for the account.
    pub next_nonce: u64,
    /// Nonce to use for a new transaction: the lowest one that is neither used nor pending on this node.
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

/// Response of `GET /v1/accounts/{id}/reputation`: an account's reputation, roles and contributions.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReputationAnswer {
    pub account: AccountId,
    /// Block time of the last final block.
    pub time: TimeMs,
    /// Current reputation.
    pub reputation: u32,
    /// The most recent reputation change. Absent if the reputation never changed.
    pub changed: Option<ReputationRecord>,
    /// Confidence score of the predictions in this account's auction bids, in parts per million.
    pub confidence_ppm: u32,
    /// The most recent calibration, which compares a bid's prediction with the task's receipt. Absent if there was
    /// none.
    pub calibrated: Option<CalibrationRecord>,
    /// Rewards that the ledger pays the account automatically.
    pub pay: AutomaticRewards,
    /// Roles that the account holds.
    pub roles: Vec<AccountRoleRow>,
    /// Content that the account owns in whole or in part.
    pub contents: Vec<OwnedContentRow>,
    /// Contributions that the account has claimed.
    pub contributions: Vec<ContributionRow>,
    /// True if `contents` or `contributions` may be truncated.
    pub is_truncated: bool,
}

/// A role that an account holds, with its term of office.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AccountRoleRow {
    pub role: ElectedRole,
    /// Start and end of the term of office.
    pub term: TermRecord,
}

/// An account's ownership share in one piece of content.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OwnedContentRow {
    pub content: Hash,
    /// The owner's share, in parts per million.
    pub share_ppm: u32,
    /// Current impact score. Each citation, and each use or download by another account, adds 1,000. The score decays
    /// daily.
    pub impact: u64,
    /// The impact score broken down into uses, downloads and citations.
    pub impact_by_kind: Impact,
    /// Bonus on contribution rewards for this content, in parts per million. It depends on the impact score.
    pub bonus_ppm: u64,
    pub record: ContentRecord,
}
