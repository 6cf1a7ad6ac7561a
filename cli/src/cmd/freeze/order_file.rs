//! Multi-signature freeze and thaw commands. Operators pass a file around until it has enough signatures.

use std::path::Path;

use anyhow::{Result, bail, ensure};
use mesh30k_client::wallet::{FEE_LIMIT_DEFAULT, Wallet};
use mesh30k_ledger::features::freeze::{FreezeCommandError, verify_freeze_command};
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
    sign(session, &session.wallet(key)?, order, path, replace)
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
    write(path, &text(&order)?)?;
    if session.wants_json() {
        return json(&json!({"id": order.id(), "missing_signatures": missing, "valid_until": order.tx.valid_until}));
    }
    line(lacking(&order, missing));
    line(format!("The next operator runs: mesh30k {} --sign {} --key NAME", order.tx.op.name(), path.display()));
    Ok(())
}

/// Creates a freeze or thaw command with the wallet's signature. The wallet's account pays the fee, and the account's
/// nonce prevents replay attacks.
pub(crate) fn draft(wallet: &Wallet, op: Operation, valid_until: TimeMs) -> Result<SignedTransaction> {
    let valid_until = if let Operation::Freeze(freeze) = &op { valid_until.min(freeze.until) } else { valid_until };
    let nonce = wallet.row()?.pending_nonce;
    Ok(Transaction::new(wallet.context(), wallet.account(), nonce, valid_until, FEE_LIMIT_DEFAULT, op)
        .sign(&[wallet.key()]))
}

/// Returns a one-line description for the signer, or `None` if the operation is not a freeze or thaw.
pub(crate) fn describe(op: &Operation) -> Option<String> {
    match op {
        Operation::Freeze(op) => Some(format!("Freeze {} until {}: {}", op.scope, op.until, visible(&op.reason))),
        Operation::Thaw(op) => Some(format!("Thaw {}: {}", op.scope, visible(&op.reason))),
        _ => None,
    }
}

/// Describes the command's expiry time and fee payer. Signing the command approves both.
pub(crate) fn terms(tx: &Transaction) -> String {
    format!("The command is valid until {}; account {} pays its fee.", tx.valid_until, tx.sponsor.unwrap_or(tx.account))
}

/// Returns whether another operator created the command and named `account` as the fee payer.
///
/// An operator key also controls its own account, so countersigning such a command would approve the charge.
fn bills_account(order: &SignedTransaction, account: AccountId, key: &PublicKey) -> bool {
    let hash = order.tx.signing_hash();
    let has_signed = order.signatures.iter().any(|keyed| verify(key, hash.as_bytes(), &keyed.signature));
    (order.tx.account == account || order.tx.sponsor == Some(account)) && !has_signed
}

/// Adds the wallet's signature and returns the number of signatures still missing.
pub(crate) fn add_signature(wallet: &Wallet, order: &mut SignedTransaction) -> Result<usize> {
    let (operators, key) = (wallet.client().genesis()?.operators, wallet.key().public());
    ensure!(
        operators.keys.contains(&key),
        RefusedError(format!("key {key} is not an operator key; select yours with --key"))
    );
    let void = |why: &dyn std::fmt::Display| RefusedError(format!("{why}; create a new command"));
    ensure!(
        !bills_account(order, wallet.account(), &key),
        void(&"another operator created this command, but it bills your account")
    );
    order.add_signature(wallet.key());
    // Limit the validity period, because a long-lived signed thaw could be saved and used to end a later freeze. The
    // limit includes an extra hour for clock skew.
    let latest = wallet.now().plus_ms((VALID_MINUTES_MAX + VALID_MINUTES) * MINUTE_MS);
    let (valid_until, fee_limit) = (order.tx.valid_until, order.tx.fee_limit);
    ensure!(
        valid_until <= latest,
        void(&format!("the command is valid until {valid_until}, but the limit is {latest}"))
    );
    ensure!(
        fee_limit <= FEE_LIMIT_DEFAULT,
        void(&format!("the command's fee limit is {fee_limit}, above the maximum of {FEE_LIMIT_DEFAULT}"))
    );
    let missing = match verify_freeze_command(order, &operators, wallet.context(), wallet.now()) {
        Ok(_) => 0,
        Err(FreezeCommandError::BelowThreshold { valid, threshold }) => threshold - valid,
        Err(error) => bail!(void(&error)),
    };
    // Reject a command whose nonce was already consumed. Nodes would apply it, but the ledger would never record it.
    let is_spent = wallet.client().account(&order.tx.account)?.next_nonce > order.tx.nonce;
    ensure!(
        !is_spent,
        void(&"the command was already executed, or its first signer has since sent another transaction")
    );
    Ok(missing)
}

/// Serialises a command as the JSON text of a command file.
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
    fn detects_command_billed_to_cosigner() {
        let [(ana, hers), (ben, his)] = [1, 2].map(|n| (SecretKey::from_seed([n; 32]), AccountId([n; 20])));
        let context = ChainContext { chain: ChainId::new("orders").unwrap(), genesis: Hash::ZERO };
        let bills_ben = |account, sponsor, first: &SecretKey| {
            let op = Operation::Thaw(Thaw { scope: Scope::Global, reason: "over".to_owned() });
            let tx =
                Transaction { sponsor, ..Transaction::new(&context, account, 0, TimeMs(1), FEE_LIMIT_DEFAULT, op) };
            bills_account(&tx.sign(&[first]), his, &ben.public())
        };
        assert!(bills_ben(his, None, &ana) && bills_ben(hers, Some(his), &ana));
        assert!(!bills_ben(hers, None, &ana) && !bills_ben(his, None, &ben));
    }
}
