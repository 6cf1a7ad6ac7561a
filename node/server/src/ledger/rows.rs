//! Converts transaction statuses and the history of accounts to API rows.

use mesh30k_api::accounts::{HistoryRow, HistoryTransaction, ReleasedWork};
use mesh30k_api::transactions::TransactionRow;
use mesh30k_chain::{AccountHistoryRow, TxStatus};
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{Height, TxId};

/// Builds the API row for a transaction's current status.
pub(super) fn transaction_row(id: TxId, status: TxStatus) -> TransactionRow {
    let row = |status: &str, height: Option<Height>| TransactionRow {
        id,
        status: status.to_owned(),
        height,
        outcome: None,
        rejection_code: None,
        succeeded: None,
        fee_uftns: None,
        created: Vec::new(),
    };

    match status {
        TxStatus::Unknown => row("unknown", None),
        TxStatus::Accepted => row("accepted", None),
        TxStatus::Ordered(height) => row("ordered", Some(height)),
        TxStatus::Final(height, outcome) => TransactionRow {
            outcome: Some(outcome.to_string()),
            rejection_code: outcome
                .rejection()
                .map(|rejection| rejection.code().to_owned()),
            succeeded: Some(outcome.is_executed()),
            fee_uftns: Some(outcome.fee()),
            created: created(&outcome),
            ..row("final", Some(height))
        },
    }
}

/// Builds the API row for a row of an account's history.
pub(super) fn history_row(row: &AccountHistoryRow) -> HistoryRow {
    let transaction = row.transaction.as_deref().zip(row.height);
    HistoryRow {
        height: row.height,
        reason: row.reason,
        amount_uftns: row.amount,
        balance_uftns: row.balance,
        transaction: transaction
            .map(|((signed, outcome), height)| history_transaction(signed, outcome, height)),
    }
}

fn history_transaction(
    signed: &SignedTransaction,
    outcome: &Outcome,
    height: Height,
) -> HistoryTransaction {
    let (to, memo) = match &signed.tx.op {
        Operation::Transfer(transfer) => (Some(transfer.to), transfer.memo.clone()),
        _ => (None, String::new()),
    };
    HistoryTransaction {
        result: transaction_row(signed.id(), TxStatus::Final(height, outcome.clone())),
        account: signed.tx.account,
        nonce: signed.tx.nonce,
        operation: signed.tx.op.name().to_owned(),
        to,
        memo,
        work: released_work(&signed.tx.op),
    }
}

fn released_work(operation: &Operation) -> Option<ReleasedWork> {
    let Operation::EscrowRelease(release) = operation else {
        return None;
    };
    let report = &release.receipt.report;
    Some(ReleasedWork {
        host: report.host,
        runs: report.runs,
        tokens: report.tokens,
    })
}

/// Returns the ids of the objects that the transaction created.
fn created(outcome: &Outcome) -> Vec<String> {
    match outcome {
        Outcome::Executed { effect, .. } => effect.created(),
        Outcome::Rejected { .. } => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::operation::{Effect, Proposed};
    use mesh30k_ledger::rejection::Rejection;
    use mesh30k_ledger::types::{Hash, ProposalId, TimeMs, Track, Uftns};

    use super::*;

    #[test]
    fn row_has_created_ids_or_rejection_reason() {
        let proposed = Proposed {
            proposal: ProposalId(3),
            track: Track::Ordinary,
            voting_ends: TimeMs(9),
        };
        let effect = Effect::Proposed(proposed);
        let outcome = Outcome::Executed {
            fee: Uftns(60),
            effect,
        };
        let row = transaction_row(Hash::ZERO, TxStatus::Final(Height(7), outcome));
        assert_eq!(
            (row.created, row.succeeded, row.height),
            (vec!["3".to_owned()], Some(true), Some(Height(7)))
        );
        let outcome = Outcome::Rejected {
            fee: Uftns(10),
            rejection: Rejection::ZeroAmount,
        };
        let row = transaction_row(Hash::ZERO, TxStatus::Final(Height(7), outcome));
        assert_eq!(
            (row.succeeded, row.fee_uftns),
            (Some(false), Some(Uftns(10)))
        );
        assert_eq!(row.outcome, Some(Rejection::ZeroAmount.to_string()));
        assert_eq!(row.rejection_code.as_deref(), Some("zero_amount"));
    }
}
