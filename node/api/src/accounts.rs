//! `/v1/accounts`: an account's balance, history and keys.

use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::movement::Reason;
use mesh30k_ledger::query::Funds;
use mesh30k_ledger::types::{AccountId, Height, NodeId, Uftns};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::transactions::TransactionRow;

/// Maximum `limit` of a page of an account's history.
pub const HISTORY_LIMIT_MAX: usize = 200;

/// Response of `GET /v1/accounts/{id}/funds`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AccountFunds {
    #[serde(flatten)]
    pub on_ledger: Funds,
    /// Absent until the node has joined.
    pub tabs: Option<OpenTabs>,
}

/// An account's work that is delivered but not paid yet. The ledger does not know it, so it covers
/// only the tasks and model calls that the answering node has requested or hosted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OpenTabs {
    /// What the account owes for the results of tasks, with the expected charges.
    pub tasks_uftns: Uftns,
    /// What the account owes for the tokens of model calls, without the charges.
    pub models_uftns: Uftns,
    /// What requesters owe the account as a host. Some of it may never be paid.
    pub receivable_uftns: Uftns,
}

/// Response of `GET /v1/accounts/{id}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AccountRow {
    pub account: AccountId,
    /// Spendable balance.
    pub balance_uftns: Uftns,
    /// Remaining starter grant. The grant can only pay fees.
    #[serde(default)]
    pub grant_uftns: Uftns,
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
pub struct HistoryQuery {
    /// Number of rows, at most 200. A page has more if that completes a transaction.
    pub limit: Option<usize>,
    /// The `next` of the previous page.
    pub cursor: Option<String>,
}

/// Response of `GET /v1/accounts/{id}/history`. The opening balance and the amounts add up to the
/// account's balance, or to the opening balance of the previous page.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct HistoryPage {
    /// Newest first.
    pub rows: Vec<HistoryRow>,
    /// The balance before the oldest of the listed movements.
    pub opening_balance_uftns: Uftns,
    /// The node has every block from this height. Below it, rows may be missing.
    pub complete_from: Height,
    /// The `cursor` of the next page. Absent on the last page.
    pub next: Option<String>,
}

/// A movement of an account's money, or a transaction of the account that moved none.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct HistoryRow {
    /// Absent if the reason is `missing-blocks`.
    pub height: Option<Height>,
    /// Absent if no money moved.
    pub reason: Option<Reason>,
    /// The change of the spendable balance. Negative if money left it.
    pub amount_uftns: i128,
    /// The spendable balance afterwards. Absent if no money moved, or if a migration has archived
    /// the row.
    pub balance_uftns: Option<Uftns>,
    /// Absent if the ledger moved the money by itself, for example to pay a grant.
    pub transaction: Option<HistoryTransaction>,
}

/// The transaction that caused a row of a history.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct HistoryTransaction {
    #[serde(flatten)]
    pub result: TransactionRow,
    /// The signing account.
    pub account: AccountId,
    /// The nonce of the signing account that the transaction used.
    pub nonce: u64,
    /// Name of the operation, such as `transfer`.
    pub operation: String,
    /// The recipient of a single transfer.
    pub to: Option<AccountId>,
    /// The memo of a single transfer. Otherwise empty.
    pub memo: String,
    /// What an escrow release pays for.
    pub work: Option<ReleasedWork>,
}

/// The work that one receipt stands for.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReleasedWork {
    pub host: NodeId,
    /// The number of runs. A receipt for a model's tokens says 1, however many calls it covers.
    pub runs: u32,
    /// The tokens of a model or an agent. 0 for a program.
    pub tokens: u64,
}
