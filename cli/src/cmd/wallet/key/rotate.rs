//! `mesh30k wallet key rotate`: replaces an account's key on the ledger and in the keystore. An
//! interrupted rotation loses no key and can be resumed.

use anyhow::{Context as _, Result, ensure};
use mesh30k_api::routes;
use mesh30k_client::wallet::{FINAL_TIMEOUT, Wallet};
use mesh30k_home::keys::keystore::{KeyKind, KeyName, Keystore};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::{PublicKey, SecretKey};
use mesh30k_ledger::operation::{Operation, RotateKey};
use mesh30k_ledger::types::{AccountId, Height};
use serde::Serialize;

use crate::exit::RefusedError;
use crate::render::Output;
use crate::session::Session;

/// The next step of a rotation, determined by the account's key policy on the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The old key is still active on the ledger: submit the new key.
    Submit,
    /// The new key is active on the ledger: store it in the keystore under the old key's name.
    TakeOver,
    /// Neither key can sign for the account on its own.
    Neither,
}

/// Returns the next step. `policy` is the account's key policy on the ledger. It is `None` if the
/// account has never sent a transaction.
fn step(policy: Option<&KeyPolicy>, old: PublicKey, new: Option<PublicKey>) -> Step {
    let is_only = |key: PublicKey| policy.is_some_and(|policy| *policy == KeyPolicy::single(key));
    match new {
        Some(new) if is_only(new) => Step::TakeOver,
        _ if policy.is_none() || is_only(old) => Step::Submit,
        _ => Step::Neither,
    }
}

#[derive(Serialize)]
struct Rotated {
    name: String,
    account: AccountId,
    public_key: PublicKey,
    old_key: String,
    /// Height of the block that recorded the rotation. `None` when resuming a rotation that was
    /// already on the ledger.
    height: Option<Height>,
}

pub(super) fn rotate(session: &Session, keystore: &Keystore, name: &KeyName) -> Result<Output> {
    let entry = keystore.show(name)?;
    ensure!(entry.kind == KeyKind::Encrypted, entry.no_secret());

    let client = session.client()?;
    let old = entry.public()?;
    let lock = keystore.lock_rotation()?;
    let keys = client.call(routes::ACCOUNT_KEYS.at(&entry.account))?;
    if keys.operators.contains(&old) {
        return Err(RefusedError(format!(
            "cannot rotate {name}: it is an operator key, and the ledger would not accept its \
             replacement as an operator"
        ))
        .into());
    }

    let waiting = keystore
        .waiting(name)?
        .map(|next| next.public())
        .transpose()?;
    let step = step(keys.policy.as_ref(), old, waiting);
    if step == Step::Neither {
        return Err(RefusedError(format!(
            "account {} is controlled by keys other than {name}, as of block {}",
            keys.account, keys.height
        ))
        .into());
    }

    if session.is_dry_run() {
        // A dry run must not create the new key. The effect and the fee are the same for any other
        // key.
        let placeholder = SecretKey::from_seed(old.0).public();
        let op = Operation::RotateKey(RotateKey::Account(KeyPolicy::single(placeholder)));
        return session.execute(name.as_str(), op);
    }

    session.warn_of_open_files(name.as_str())?;
    let passphrase = session.passphrase(&format!("Passphrase for key {name}: "))?;
    // Write the new key to disk before submitting it.
    let next = keystore.next(&lock, name, &passphrase)?;

    let mut height = None;
    if step == Step::Submit {
        let key = SecretKey::from_seed(*keystore.unlock(name, &passphrase)?.seed());
        let wallet = Wallet::of_account(client, key, entry.account)?;
        let op = RotateKey::Account(KeyPolicy::single(PublicKey(next.public())));
        let row = wallet
            .execute(Operation::RotateKey(op), FINAL_TIMEOUT)
            .with_context(|| {
                format!(
                    "{name} has not been replaced yet and both keys are kept; run \
`mesh30k wallet key rotate {name}` to resume"
                )
            })?;
        height = row.height;
    }

    let old_name = keystore.promote_next(&lock, name)?;
    let rotated = Rotated {
        name: name.to_string(),
        account: entry.account,
        public_key: PublicKey(next.public()),
        old_key: old_name.to_string(),
        height,
    };

    let mut out = Output::new(&rotated);
    let finality = match height {
        Some(height) => format!("final in block {height}"),
        None => "already on the ledger".to_owned(),
    };
    out.line(format!(
        "rotated key {name}, the account is unchanged: {finality}"
    ));
    out.line(format!("  account     {}", rotated.account));
    out.line(format!("  public key  {}", rotated.public_key));
    out.line(format!(
        "  old key     revoked and kept as {old_name}; back up both keys"
    ));
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_step_follows_ledger_key_policy() {
        let key = |seed: u8| SecretKey::from_seed([seed; 32]).public();
        let only = |seed: u8| KeyPolicy::single(key(seed));
        let old = key(1);
        let new = key(2);
        let other = only(3);
        let both = KeyPolicy::new(2, vec![old, new]);
        for (policy, waiting, expected) in [
            (None, None, Step::Submit),
            (None, Some(new), Step::Submit),
            (Some(&only(1)), None, Step::Submit),
            (Some(&only(1)), Some(new), Step::Submit),
            (Some(&only(2)), Some(new), Step::TakeOver),
            (Some(&only(2)), None, Step::Neither),
            (Some(&other), Some(new), Step::Neither),
            (Some(&both), Some(new), Step::Neither),
        ] {
            assert_eq!(
                step(policy, old, waiting),
                expected,
                "{policy:?}, {waiting:?}"
            );
        }
    }
}
