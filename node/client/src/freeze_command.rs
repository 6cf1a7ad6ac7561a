//! Freeze and thaw commands that several operators sign in turn. The CLI and the dashboard share these steps.

use mesh30k_ledger::features::freeze::{FreezeCommandError, verify_freeze_command};
use mesh30k_ledger::keys::{PublicKey, verify};
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{AccountId, TimeMs, visible};
use serde_json::json;

use crate::ClientError;
use crate::wallet::{FEE_LIMIT_DEFAULT, Wallet, WalletError};

/// Default validity of a command that is collecting signatures.
pub const VALID_MINUTES: u64 = 60;
/// Maximum validity of a command.
pub const VALID_MINUTES_MAX: u64 = 720;
const MINUTE_MS: u64 = 60_000;

/// Error returned when a command cannot be signed.
#[derive(Debug, thiserror::Error)]
pub enum SignatureError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("key {0} is not an operator key; select yours with --key")]
    NotOperator(PublicKey),
    /// The command is invalid, or signing it would harm the signer.
    #[error("{0}; create a new command")]
    Invalid(String),
}

/// Creates a freeze or thaw command with the wallet's signature. The wallet's account pays the fee, and the account's
/// nonce prevents replay attacks.
pub fn draft(wallet: &Wallet, op: Operation, valid_until: TimeMs) -> Result<SignedTransaction, WalletError> {
    let valid_until = if let Operation::Freeze(freeze) = &op { valid_until.min(freeze.until) } else { valid_until };
    let nonce = wallet.row()?.pending_nonce;
    Ok(Transaction::new(wallet.context(), wallet.account(), nonce, valid_until, FEE_LIMIT_DEFAULT, op)
        .sign(&[wallet.key()]))
}

/// Returns a one-line description for the signer, or `None` if the operation is not a freeze or thaw.
pub fn describe(op: &Operation) -> Option<String> {
    match op {
        Operation::Freeze(op) => Some(format!("Freeze {} until {}: {}", op.scope, op.until, visible(&op.reason))),
        Operation::Thaw(op) => Some(format!("Thaw {}: {}", op.scope, visible(&op.reason))),
        _ => None,
    }
}

/// Describes the command's expiry time and fee payer. Signing the command approves both.
pub fn terms(tx: &Transaction) -> String {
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
///
/// # Errors
/// Fails if the key is not an operator key, or if the command is unsafe to sign or can no longer take effect.
pub fn add_signature(wallet: &Wallet, order: &mut SignedTransaction) -> Result<usize, SignatureError> {
    let (operators, key) = (wallet.client().operators()?, wallet.key().public());
    if !operators.keys.contains(&key) {
        return Err(SignatureError::NotOperator(key));
    }
    let invalid = |reason: String| Err(SignatureError::Invalid(reason));
    if bills_account(order, wallet.account(), &key) {
        return invalid("another operator created this command, but it bills your account".to_owned());
    }
    order.add_signature(wallet.key());
    // Limit the validity period, because a long-lived signed thaw could be saved and used to end a later freeze. The
    // limit includes an extra hour for clock skew.
    let latest = wallet.now().plus_ms((VALID_MINUTES_MAX + VALID_MINUTES) * MINUTE_MS);
    let (valid_until, fee_limit) = (order.tx.valid_until, order.tx.fee_limit);
    if valid_until > latest {
        return invalid(format!("the command is valid until {valid_until}, but the limit is {latest}"));
    }
    if fee_limit > FEE_LIMIT_DEFAULT {
        return invalid(format!("the command's fee limit is {fee_limit}, above the maximum of {FEE_LIMIT_DEFAULT}"));
    }
    let missing = match verify_freeze_command(order, &operators, wallet.context(), wallet.now()) {
        Ok(_) => 0,
        Err(FreezeCommandError::BelowThreshold { valid, threshold }) => threshold - valid,
        Err(error) => return invalid(error.to_string()),
    };
    // Reject a command whose nonce was already consumed. Nodes would apply it, but the ledger would never record it.
    if wallet.client().account(&order.tx.account)?.next_nonce > order.tx.nonce {
        return invalid(
            "the command was already executed, or its first signer has since sent another transaction".into(),
        );
    }
    Ok(missing)
}

/// Serialises a command as the JSON text of a command file.
pub fn text(order: &SignedTransaction) -> String {
    format!("{:#}\n", json!(order))
}

/// Says how many signatures a command still needs.
pub fn lacking(order: &SignedTransaction, missing: usize) -> String {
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
