//! `/v1/transactions`: submitting signed transactions, and what came of them.

use mesh30k_ledger::types::{AccountId, Hash, Height, Uftns};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Canonical bytes in hexadecimal: a signed transaction or a signed event.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HexBody {
    /// The bytes.
    pub hex: String,
}

/// Answer to a submitted transaction, and `GET /v1/transactions/{id}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TransactionRow {
    pub id: Hash,
    /// `unknown`, `accepted`, `ordered` or `final`.
    pub status: String,
    /// Block it is in.
    pub height: Option<Height>,
    /// What came of it, once executed: `ok` or the reason of its rejection.
    pub outcome: Option<String>,
    /// True when it was executed and not rejected.
    pub succeeded: Option<bool>,
    /// Fee paid.
    pub fee_uftns: Option<Uftns>,
    /// Ids that its execution made, such as an escrow, a proposal or a node; empty when it made none.
    #[serde(default)]
    pub created: Vec<String>,
}

/// A row of `GET /v1/accounts/{id}/history`: a transaction that the account signed, or that paid it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct HistoryRow {
    #[serde(flatten)]
    pub transaction: TransactionRow,
    /// Who signed it.
    pub account: AccountId,
    /// What it asked for, such as `transfer`.
    pub operation: String,
    /// What it was to pay, if it is a payment.
    pub payment: Option<PaymentRow>,
}

/// A payment as one of its accounts sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PaymentRow {
    /// Who is paid; none when the account pays several.
    pub to: Option<AccountId>,
    /// What the account pays or gets in all.
    pub amount_uftns: Uftns,
    pub memo: String,
}

/// `POST /v1/transactions/batch`: at most as many as a block takes.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BatchBody {
    /// Canonical bytes of signed transactions in hexadecimal.
    pub hex: Vec<String>,
}

/// What became of a batch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BatchAnswer {
    /// Transactions that were taken.
    pub accepted: usize,
    /// Those that were not, with the reason.
    pub refused: Vec<RefusedRow>,
    /// Of those taken, final within `wait_ms`; 0 when nothing was waited for.
    pub finals: usize,
    /// Of those final, executed and not rejected.
    pub succeeded: usize,
    /// The last block that holds one of those final.
    pub height: Option<Height>,
}

/// A transaction of a batch that was not taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RefusedRow {
    /// Its place in the batch, from 0.
    pub index: usize,
    /// Why, in a sentence.
    pub detail: String,
}
