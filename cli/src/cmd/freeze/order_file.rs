//! An order that goes from operator to operator as a file, until enough have signed it.

use std::path::Path;

use anyhow::{Result, bail, ensure};
use mesh30k_api::client::wallet::{FEE_LIMIT_DEFAULT, Wallet};
use mesh30k_ledger::features::freeze::{OrderError, verify_order};
use mesh30k_ledger::keys::{PublicKey, verify};
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::transaction::{MAX_TRANSACTION_BYTES, SignedTransaction, Transaction};
use mesh30k_ledger::types::{AccountId, TimeMs, visible};
use serde_json::json;

use super::{MINUTE_MS, VALID_MINUTES, VALID_MINUTES_MAX, submit};
use crate::exit::{RefusedError, UsageError};
use crate::files::{create, read_json, replace};
use crate::output::{json, line, note};
use crate::session::Session;

/// The first signature.
pub(super) fn begin(session: &Session, wallet: &Wallet, op: Operation, valid_until: TimeMs, path: &Path) -> Result<()> {
    sign(session, wallet, draft(wallet, op, valid_until)?, path, create)
}

/// A further signature, for an order of the kind that `command` names and for nothing else.
pub(super) fn countersign(session: &Session, key: &str, path: &Path, command: &str) -> Result<()> {
    let order: SignedTransaction = read_json(path, MAX_TRANSACTION_BYTES as u64, "an order to freeze or thaw")?;
    let kind = order.tx.op.name();
    let what = describe(&order.tx.op).filter(|_| kind == command);
    // Before the passphrase is asked for.
    note(what.ok_or_else(|| UsageError(format!("{} holds a {kind}, not a {command}", path.display())))?);
    note(terms(&order.tx));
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
    let missing = add_signature(wallet, &mut order)?;
    if missing == 0 {
        return submit(session, wallet, &order);
    }
    write(path, &text(&order)?)?;
    if session.wants_json() {
        return json(&json!({"id": order.id(), "missing_signatures": missing, "valid_until": order.tx.valid_until}));
    }
    line(lacking(&order, missing));
    line(format!("Pass it on: mesh30k {} --sign {} --key NAME", order.tx.op.name(), path.display()));
    Ok(())
}

/// A new order, signed by who begins it. The wallet's account pays, and its next nonce makes the order count once.
pub(crate) fn draft(wallet: &Wallet, op: Operation, valid_until: TimeMs) -> Result<SignedTransaction> {
    let valid_until = if let Operation::Freeze(freeze) = &op { valid_until.min(freeze.until) } else { valid_until };
    let nonce = wallet.row()?.next_nonce;
    Ok(Transaction::new(wallet.context(), wallet.account(), nonce, valid_until, FEE_LIMIT_DEFAULT, op)
        .sign(&[wallet.key()]))
}

/// What whoever signs is shown, on one line; nothing of what is no freeze or thaw.
pub(crate) fn describe(op: &Operation) -> Option<String> {
    match op {
        Operation::Freeze(op) => Some(format!("Freeze {} until {}: {}", op.scope, op.until, visible(&op.reason))),
        Operation::Thaw(op) => Some(format!("Thaw {}: {}", op.scope, visible(&op.reason))),
        _ => None,
    }
}

/// What else a signature agrees to.
pub(crate) fn terms(tx: &Transaction) -> String {
    format!(
        "The order can be used until {}; account {} pays its fee.",
        tx.valid_until,
        tx.sponsor.unwrap_or(tx.account)
    )
}

/// Whether somebody else drew it on this account: an operator's signature counts as that of its account, too.
fn is_drawn_on(order: &SignedTransaction, account: AccountId, key: &PublicKey) -> bool {
    let hash = order.tx.signing_hash();
    let has_signed = order.signatures.iter().any(|keyed| verify(key, hash.as_bytes(), &keyed.signature));
    (order.tx.account == account || order.tx.sponsor == Some(account)) && !has_signed
}

/// Signs, and says how many signatures are still missing.
pub(crate) fn add_signature(wallet: &Wallet, order: &mut SignedTransaction) -> Result<usize> {
    let (operators, key) = (wallet.client().genesis()?.operators, wallet.key().public());
    ensure!(operators.keys.contains(&key), RefusedError(format!("key {key} is no operator's; name yours with --key")));
    let void = |why: &dyn std::fmt::Display| RefusedError(format!("{why}; begin a new one"));
    ensure!(
        !is_drawn_on(order, wallet.account(), &key),
        void(&"you did not begin this order, yet it is drawn on your account")
    );
    order.add_signature(wallet.key());
    // A thaw that holds for years could be kept for a later freeze. An hour is for clocks that differ.
    let latest = wallet.now().plus_ms((VALID_MINUTES_MAX + VALID_MINUTES) * MINUTE_MS);
    let (valid_until, fee_limit) = (order.tx.valid_until, order.tx.fee_limit);
    ensure!(valid_until <= latest, void(&format!("the order could be used until {valid_until}, beyond {latest}")));
    ensure!(fee_limit <= FEE_LIMIT_DEFAULT, void(&format!("its fee may be {fee_limit}, above {FEE_LIMIT_DEFAULT}")));
    let missing = match verify_order(order, &operators, wallet.context(), wallet.now()) {
        Ok(_) => 0,
        Err(OrderError::BelowThreshold { valid, threshold }) => threshold - valid,
        Err(error) => bail!(void(&error)),
    };
    // Nodes would obey such an order, and the ledger never record it.
    let is_spent = wallet.client().account(&order.tx.account)?.next_nonce > order.tx.nonce;
    ensure!(!is_spent, void(&"the order was carried out, or its first signer has sent something else since"));
    Ok(missing)
}

/// What the file holds.
pub(crate) fn text(order: &SignedTransaction) -> Result<String> {
    Ok(format!("{:#}\n", serde_json::to_value(order)?))
}

pub(crate) fn lacking(order: &SignedTransaction, missing: usize) -> String {
    format!("Not in force yet: {missing} more must sign before {}.", order.tx.valid_until)
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::keys::SecretKey;
    use mesh30k_ledger::operation::Thaw;
    use mesh30k_ledger::signing::ChainContext;
    use mesh30k_ledger::types::{ChainId, Hash, Scope};

    use super::*;

    #[test]
    fn nobody_pays_for_an_order_that_another_began() {
        let [(ana, hers), (ben, his)] = [1, 2].map(|n| (SecretKey::from_seed([n; 32]), AccountId([n; 20])));
        let context = ChainContext { chain: ChainId::new("orders").unwrap(), genesis: Hash::ZERO };
        let bills_ben = |account, sponsor, first: &SecretKey| {
            let op = Operation::Thaw(Thaw { scope: Scope::Global, reason: "over".to_owned() });
            let tx =
                Transaction { sponsor, ..Transaction::new(&context, account, 0, TimeMs(1), FEE_LIMIT_DEFAULT, op) };
            is_drawn_on(&tx.sign(&[first]), his, &ben.public())
        };
        assert!(bills_ben(his, None, &ana) && bills_ben(hers, Some(his), &ana));
        assert!(!bills_ben(hers, None, &ana) && !bills_ben(his, None, &ben));
    }
}
