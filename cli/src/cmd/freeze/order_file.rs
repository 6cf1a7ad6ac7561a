//! An order that goes from operator to operator as a file, until enough have signed it.

use std::path::Path;

use anyhow::{Result, bail, ensure};
use mesh30k_api::client::wallet::{FEE_LIMIT_DEFAULT, Wallet};
use mesh30k_ledger::features::freeze::{OrderError, verify_order};
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::transaction::{MAX_TRANSACTION_BYTES, SignedTransaction, Transaction};
use mesh30k_ledger::types::{TimeMs, visible};
use serde_json::json;

use super::submit;
use crate::exit::{RefusedError, UsageError};
use crate::files::{create, read_json, replace};
use crate::output::{json, line, note};
use crate::session::Session;

/// The first signature. Its signer's account pays, and its next nonce makes the order count once.
pub(super) fn begin(session: &Session, wallet: &Wallet, op: Operation, valid_until: TimeMs, path: &Path) -> Result<()> {
    let valid_until = if let Operation::Freeze(freeze) = &op { valid_until.min(freeze.until) } else { valid_until };
    let nonce = wallet.row()?.next_nonce;
    let order = Transaction::new(wallet.context(), wallet.account(), nonce, valid_until, FEE_LIMIT_DEFAULT, op);
    sign(session, wallet, order.sign(&[]), path, create)
}

/// A further signature, for an order of the kind that `command` names and for nothing else.
pub(super) fn countersign(session: &Session, key: &str, path: &Path, command: &str) -> Result<()> {
    let order: SignedTransaction = read_json(path, MAX_TRANSACTION_BYTES as u64, "an order to freeze or thaw")?;
    // Before the passphrase is asked for.
    note(visible(&match (&order.tx.op, command) {
        (Operation::Freeze(op), "freeze") => format!("Freeze {} until {}: {}", op.scope, op.until, op.reason),
        (Operation::Thaw(op), "thaw") => format!("Thaw {}: {}", op.scope, op.reason),
        (other, _) => bail!(UsageError(format!("{} holds a {}, not a {command}", path.display(), other.name()))),
    }));
    sign(session, &session.wallet(key)?, order, path, replace)
}

/// Submits the order if this signature was the last one missing, else writes it.
fn sign(
    session: &Session,
    wallet: &Wallet,
    mut order: SignedTransaction,
    path: &Path,
    write: fn(&Path, &str) -> Result<()>,
) -> Result<()> {
    let (operators, key) = (wallet.client().genesis()?.operators, wallet.key().public());
    ensure!(operators.keys.contains(&key), RefusedError(format!("key {key} is no operator's; name yours with --key")));
    order.add_signature(wallet.key());
    let void = |why: &dyn std::fmt::Display| RefusedError(format!("{why}; begin a new one with --out"));
    let missing = match verify_order(&order, &operators, wallet.context(), wallet.now()) {
        Ok(_) => 0,
        Err(OrderError::BelowThreshold { valid, threshold }) => threshold - valid,
        Err(error) => bail!(void(&error)),
    };
    // Nodes would obey such an order, and the ledger never record it.
    let is_spent = wallet.client().account(&order.tx.account)?.next_nonce > order.tx.nonce;
    ensure!(!is_spent, void(&"the order was carried out, or its first signer has sent something else since"));
    if missing == 0 {
        return submit(session, wallet, &order);
    }
    write(path, &format!("{:#}\n", serde_json::to_value(&order)?))?;
    let valid_until = order.tx.valid_until;
    if session.wants_json() {
        return json(&json!({"id": order.id(), "missing_signatures": missing, "valid_until": valid_until}));
    }
    line(format!("Not in force yet: {missing} more must sign before {valid_until}."));
    line(format!("Pass it on: mesh30k {} --sign {} --key NAME", order.tx.op.name(), path.display()));
    Ok(())
}
