//! What the history of an account shows of a transaction.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{AccountId, NodeId, TxId, Uftns};

/// A final transaction, in a form that does not depend on the encoding of operations.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct TransactionSummary {
    pub id: TxId,
    /// The signing account.
    pub account: AccountId,
    pub nonce: u64,
    /// The name of the operation, such as `transfer`.
    pub operation: String,
    /// The recipient of a single transfer.
    pub to: Option<AccountId>,
    /// The memo of a single transfer. Otherwise empty.
    pub memo: String,
    /// What an escrow release pays for.
    pub work: Option<WorkSummary>,
    pub outcome: OutcomeSummary,
}

/// The work that one receipt stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct WorkSummary {
    pub host: NodeId,
    pub runs: u32,
    pub tokens: u64,
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct OutcomeSummary {
    /// The effect or the rejection, as one line.
    pub text: String,
    /// `None` if the operation succeeded.
    pub rejection_code: Option<String>,
    pub fee: Uftns,
    /// The ids of the objects that the transaction created.
    pub created: Vec<String>,
}

impl TransactionSummary {
    /// Summarises a transaction and its outcome.
    pub fn of(signed: &SignedTransaction, outcome: &Outcome) -> Self {
        let operation = &signed.tx.op;
        let (to, memo) = match operation {
            Operation::Transfer(transfer) => (Some(transfer.to), transfer.memo.clone()),
            _ => (None, String::new()),
        };
        Self {
            id: signed.id(),
            account: signed.tx.account,
            nonce: signed.tx.nonce,
            operation: operation.name().to_owned(),
            to,
            memo,
            work: WorkSummary::of(operation),
            outcome: OutcomeSummary::of(outcome),
        }
    }
}

impl WorkSummary {
    fn of(operation: &Operation) -> Option<Self> {
        let Operation::EscrowRelease(release) = operation else {
            return None;
        };
        let report = &release.receipt.report;
        Some(Self {
            host: report.host,
            runs: report.runs,
            tokens: report.tokens,
        })
    }
}

impl OutcomeSummary {
    /// Summarises an outcome.
    pub fn of(outcome: &Outcome) -> Self {
        let (rejection_code, created) = match outcome {
            Outcome::Executed { effect, .. } => (None, effect.created()),
            Outcome::Rejected { rejection, .. } => (Some(rejection.code().to_owned()), Vec::new()),
        };
        Self {
            text: outcome.to_string(),
            rejection_code,
            fee: outcome.fee(),
            created,
        }
    }
}
