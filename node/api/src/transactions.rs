//! `/v1/transactions`: submitting signed transactions and reading their results.

use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::types::{Hash, Height, Uftns};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request body that holds one signed message, such as a transaction or an event.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HexBody {
    /// The canonical encoding, as hexadecimal.
    pub hex: String,
}

/// Response of `POST /v1/transactions` and `GET /v1/transactions/{id}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TransactionRow {
    pub id: Hash,
    /// `unknown`, `accepted`, `ordered` or `final`.
    pub status: String,
    /// Height of the block that contains the transaction.
    pub height: Option<Height>,
    /// Result of execution: `ok` or the reason for rejection. Absent before execution.
    pub outcome: Option<String>,
    /// The stable error code, such as `overdrawn`, if the ledger rejected the transaction.
    pub rejection_code: Option<String>,
    /// True if the transaction was executed successfully.
    pub succeeded: Option<bool>,
    /// Fee paid.
    pub fee_uftns: Option<Uftns>,
    /// Ids of the objects that the transaction created, such as an escrow, a proposal or a node.
    #[serde(default)]
    pub created: Vec<String>,
}

impl TransactionRow {
    /// Returns the row of a transaction that has no final result.
    pub fn pending(id: Hash, status: &str) -> Self {
        Self {
            id,
            status: status.to_owned(),
            height: None,
            outcome: None,
            rejection_code: None,
            succeeded: None,
            fee_uftns: None,
            created: Vec::new(),
        }
    }

    /// Returns the row of a transaction in the final block `height`.
    pub fn of_outcome(id: Hash, height: Height, outcome: &Outcome) -> Self {
        let created = match outcome {
            Outcome::Executed { effect, .. } => effect.created(),
            Outcome::Rejected { .. } => Vec::new(),
        };
        Self {
            id,
            status: "final".to_owned(),
            height: Some(height),
            outcome: Some(outcome.to_string()),
            rejection_code: outcome.rejection().map(|it| it.code().to_owned()),
            succeeded: Some(outcome.is_executed()),
            fee_uftns: Some(outcome.fee()),
            created,
        }
    }
}

/// Request body of `POST /v1/transactions/simulate`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DryRunBody {
    /// The canonical encoding of the unsigned transaction, as hexadecimal.
    pub hex: String,
    /// The keys that are assumed to sign. At most 32.
    pub signers: Vec<PublicKey>,
    /// The key policy of a multisig account that has not sent a transaction yet.
    pub policy: Option<KeyPolicy>,
}

/// Response of `POST /v1/transactions/simulate`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DryRunRow {
    /// Height of the block whose state was used.
    pub height: Height,
    /// True if the transaction would be executed successfully.
    pub succeeded: bool,
    /// The effect, or the reason for rejection.
    pub outcome: String,
    /// The stable error code, such as `overdrawn`, if the transaction would be rejected.
    pub rejection_code: Option<String>,
    /// The fee that would be paid.
    pub fee_uftns: Uftns,
}

/// Request body of `POST /v1/transactions/batch`. A batch has the same limit on its number of
/// transactions as a block.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BatchBody {
    /// The signed transactions in canonical encoding, as hexadecimal.
    pub hex: Vec<String>,
}

/// Response of `POST /v1/transactions/batch`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BatchAnswer {
    /// Number of transactions accepted.
    pub accepted: usize,
    /// Transactions that were refused, with the reasons.
    pub refused: Vec<RefusedRow>,
    /// Number of accepted transactions that became final within `wait_ms`. Zero if the request did
    /// not wait.
    pub finalised: usize,
    /// Number of finalised transactions that succeeded.
    pub succeeded: usize,
    /// Highest block height among the finalised transactions.
    pub height: Option<Height>,
}

/// A refused transaction in a batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RefusedRow {
    /// Zero-based index in the batch.
    pub index: usize,
    /// Reason for the refusal.
    pub detail: String,
}
