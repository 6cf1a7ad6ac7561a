//! Converts transaction statuses and the history of accounts to API rows.

use mesh30k_api::accounts::{HistoryRow, HistoryTransaction, ReleasedWork};
use mesh30k_api::transactions::TransactionRow;
use mesh30k_chain::{AccountHistoryRow, OutcomeSummary, TransactionSummary, TxStatus};
use mesh30k_ledger::types::{Height, TxId};

/// Builds the API row for a transaction's current status.
pub(crate) fn transaction_row(id: TxId, status: TxStatus) -> TransactionRow {
    match status {
        TxStatus::Unknown => TransactionRow::pending(id, "unknown"),
        TxStatus::Accepted => TransactionRow::pending(id, "accepted"),
        TxStatus::Ordered(height) => TransactionRow {
            height: Some(height),
            ..TransactionRow::pending(id, "ordered")
        },
        TxStatus::Final(height, outcome) => TransactionRow::of_outcome(id, height, &outcome),
    }
}

/// Builds the API row for a transaction in the final block `height`.
pub(super) fn final_row(id: TxId, height: Height, outcome: OutcomeSummary) -> TransactionRow {
    TransactionRow {
        id,
        status: "final".to_owned(),
        height: Some(height),
        outcome: Some(outcome.text),
        succeeded: Some(outcome.rejection_code.is_none()),
        rejection_code: outcome.rejection_code,
        fee_uftns: Some(outcome.fee),
        created: outcome.created,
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
        transaction: transaction.map(|(summary, height)| history_transaction(summary, height)),
    }
}

fn history_transaction(summary: &TransactionSummary, height: Height) -> HistoryTransaction {
    HistoryTransaction {
        result: final_row(summary.id, height, summary.outcome.clone()),
        account: summary.account,
        nonce: summary.nonce,
        operation: summary.operation.clone(),
        to: summary.to,
        memo: summary.memo.clone(),
        work: summary.work.map(|work| ReleasedWork {
            host: work.host,
            runs: work.runs,
            tokens: work.tokens,
        }),
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::operation::{Effect, Proposed};
    use mesh30k_ledger::outcome::Outcome;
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
