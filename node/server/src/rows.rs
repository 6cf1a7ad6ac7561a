//! Converts transaction statuses and payments to API rows.

use mesh30k_api::transactions::{PaymentRow, TransactionRow};
use mesh30k_chain::TxStatus;
use mesh30k_ledger::operation::{BatchTransfer, Operation, Transfer};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::types::{AccountId, Height, TxId, Uftns};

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

/// Returns the payment in `op` from the point of view of `account`, or `None` if `op` is not a
/// payment.
pub(super) fn payment_row(
    op: &Operation,
    signer: &AccountId,
    account: &AccountId,
) -> Option<PaymentRow> {
    match op {
        Operation::Transfer(Transfer { to, amount, memo }) => Some(PaymentRow {
            to: Some(*to),
            amount_uftns: *amount,
            memo: memo.clone(),
        }),
        Operation::BatchTransfer(BatchTransfer { transfers }) => {
            let is_payer = signer == account;
            let own = transfers
                .iter()
                .filter(|item| is_payer || item.to == *account);
            let amount = own.fold(0_u64, |sum, item| sum.saturating_add(item.amount.0));
            Some(PaymentRow {
                to: (!is_payer).then_some(*account),
                amount_uftns: Uftns(amount),
                memo: String::new(),
            })
        }
        _ => None,
    }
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
    use mesh30k_ledger::operation::{Effect, Proposed, TransferItem};
    use mesh30k_ledger::rejection::Rejection;
    use mesh30k_ledger::types::{Hash, ProposalId, TimeMs, Track};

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

    #[test]
    fn payment_row_shows_each_accounts_own_side() {
        let [payer, bob, carol] = [1, 2, 3].map(|byte| AccountId([byte; 20]));
        let lunch = Operation::Transfer(Transfer {
            to: bob,
            amount: Uftns(5),
            memo: "lunch".into(),
        });
        let seen = PaymentRow {
            to: Some(bob),
            amount_uftns: Uftns(5),
            memo: "lunch".to_owned(),
        };
        assert_eq!(
            [payer, bob].map(|account| payment_row(&lunch, &payer, &account)),
            [Some(seen.clone()), Some(seen)]
        );
        let item = |to, amount| TransferItem {
            to,
            amount: Uftns(amount),
        };
        let wages = Operation::BatchTransfer(BatchTransfer {
            transfers: vec![item(bob, 1), item(carol, 2), item(bob, 4)],
        });
        let row = |to, amount| {
            Some(PaymentRow {
                to,
                amount_uftns: Uftns(amount),
                memo: String::new(),
            })
        };
        assert_eq!(
            [payer, bob].map(|account| payment_row(&wages, &payer, &account)),
            [row(None, 7), row(Some(bob), 5)]
        );
    }
}
