//! `mesh30k wallet send --batch`: sends a batch of payments atomically.

use std::path::Path;

use anyhow::Result;
use mesh30k_client::journal::JournalError;
use mesh30k_client::wallet::WalletError;
use mesh30k_ledger::operation::{BatchTransfer, Operation, TransferItem};
use mesh30k_ledger::types::Uftns;
use mesh30k_terminal::{or_dash, sentence};

use crate::exit::UsageError;
use crate::payments::{self, BadLines, Payment};
use crate::render::{Output, emit};
use crate::session::Session;

/// Maximum file size: at least four times the size of a file with 1,000 payments.
const FILE_BYTES_MAX: u64 = 1 << 20;

pub(super) fn pay(session: &Session, path: &Path, key: &str) -> Result<Output> {
    let wrong = |bad_lines: BadLines| UsageError(format!("{}: {bad_lines}", path.display()));
    let payments = payments::read(&mesh30k_text::read(path, FILE_BYTES_MAX)?).map_err(wrong)?;
    let transfers = resolve(session, &payments).map_err(wrong)?;

    let total = transfers
        .iter()
        .try_fold(Uftns::ZERO, |sum, item| sum.checked_add(item.amount));
    let total = total.ok_or_else(|| {
        UsageError(format!(
            "{}: the total exceeds the maximum amount",
            path.display()
        ))
    })?;
    if session.is_dry_run() {
        emit(preview(&payments, &transfers, total))?;
    }

    let count = transfers.len();
    let submitted = session.submit(key, Operation::BatchTransfer(BatchTransfer { transfers }));
    let submitted = submitted.map_err(|error| {
        let is_rejected = matches!(
            error.downcast_ref(),
            Some(JournalError::Wallet(WalletError::Rejected { .. }))
        );
        if is_rejected {
            error.context("no payment was made")
        } else {
            error
        }
    });
    let Some(row) = submitted? else {
        return Ok(Output::empty());
    };

    let mut out = Output::new(&row);
    out.line(format!(
        "paid {total} in a batch of {count} payments: final in block {}, id {}",
        or_dash(row.height),
        row.id
    ));
    super::explain_fee(session, &row, &mut out);
    Ok(out)
}

/// Resolves each recipient to an account.
fn resolve(session: &Session, payments: &[Payment]) -> Result<Vec<TransferItem>, BadLines> {
    let mut transfers = Vec::new();
    let mut bad_lines = BadLines::default();
    for Payment { line, to, amount } in payments {
        match session.account(to) {
            Ok(to) => transfers.push(TransferItem {
                to,
                amount: *amount,
            }),
            Err(error) => bad_lines.add(*line, sentence(&error)),
        }
    }
    if bad_lines.is_empty() {
        Ok(transfers)
    } else {
        Err(bad_lines)
    }
}

fn preview(payments: &[Payment], transfers: &[TransferItem], total: Uftns) -> Output {
    let rows = payments.iter().zip(transfers);
    let cells = rows.map(|(payment, item)| {
        vec![
            payment.line.to_string(),
            item.to.to_string(),
            item.amount.to_string(),
        ]
    });
    let mut out = Output::empty();
    out.table(&["line", "to", "amount"], &[0, 2], cells.collect());
    out.line(format!(
        "{total} in {} payments; nothing was paid.",
        transfers.len()
    ));
    out
}
