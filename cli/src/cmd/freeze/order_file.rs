//! Multi-signature freeze and thaw commands. Operators pass a file around until it has enough signatures.

use std::path::Path;

use anyhow::Result;
use mesh30k_client::freeze_command::{add_signature, describe, draft, lacking, terms, text};
use mesh30k_client::wallet::Wallet;
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::transaction::{MAX_TRANSACTION_BYTES, SignedTransaction};
use mesh30k_ledger::types::TimeMs;
use serde_json::json;

use super::submit;
use crate::exit::UsageError;
use crate::files::{create, read_json, replace};
use crate::output::{json, line, note};
use crate::session::Session;

/// Creates a command file with the first signature.
pub(super) fn begin(session: &Session, wallet: &Wallet, op: Operation, valid_until: TimeMs, path: &Path) -> Result<()> {
    sign(session, wallet, draft(wallet, op, valid_until)?, path, create)
}

/// Adds a signature to a command file. Fails unless the file's operation matches `command` (`freeze` or `thaw`).
pub(super) fn countersign(session: &Session, key: &str, path: &Path, command: &str) -> Result<()> {
    let order: SignedTransaction = read_json(path, MAX_TRANSACTION_BYTES as u64, "a freeze or thaw command")?;
    let kind = order.tx.op.name();
    let what = describe(&order.tx.op).filter(|_| kind == command);
    // Show what will be signed before prompting for the passphrase.
    note(what.ok_or_else(|| UsageError(format!("{} contains a {kind}, not a {command}", path.display())))?);
    note(terms(&order.tx));
    sign(session, &session.operator_wallet(key)?, order, path, replace)
}

/// Signs the command. Submits it if it now has enough signatures, and otherwise writes it to `path`.
fn sign(
    session: &Session,
    wallet: &Wallet,
    mut order: SignedTransaction,
    path: &Path,
    write: fn(&Path, &str) -> Result<()>,
) -> Result<()> {
    let missing = add_signature(wallet, &mut order)?;
    if missing == 0 {
        return submit(session, wallet, &order);
    }
    write(path, &text(&order))?;
    if session.wants_json() {
        return json(&json!({"id": order.id(), "missing_signatures": missing, "valid_until": order.tx.valid_until}));
    }
    line(lacking(&order, missing));
    line(format!("The next operator runs: mesh30k {} --sign {} --key NAME", order.tx.op.name(), path.display()));
    Ok(())
}
