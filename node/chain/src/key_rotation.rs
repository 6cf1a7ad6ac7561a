//! Rotation of the validator key, during which the node keeps voting.
//!
//! 1. `mesh30k node rotate validator` stores the next key, and submits it to the ledger.
//! 2. The node [adopts](adopt) it: it answers readiness checks for the next key, and still votes
//!    with the old one. The validators then seat the next key, as they do after a restore.
//! 3. At the start of that epoch, the next key replaces the old one, and gets a new sign-log.
//!
//! The two keys never vote in the same epoch. Each step follows from the ledger and the key files,
//! so a restart resumes the rotation.

use std::path::Path;

use mesh30k_home::config::datadir::keys_of;
use mesh30k_home::keys::identity::{IdentityError, next_validator_key, promote_next_validator_key};
use mesh30k_ledger::finality::ValidatorSet;
use mesh30k_ledger::keys::{PublicKey, SecretKey};
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};

use crate::database::{DatabaseError, retire_sign_log};
use crate::handle::LedgerHandle;

/// Why the next key cannot replace the validator key.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RotationError {
    #[error(transparent)]
    Key(#[from] IdentityError),
    #[error(transparent)]
    Database(#[from] DatabaseError),
    #[error(transparent)]
    State(#[from] StateError),
}

/// Makes the next key the one that this node stands for, if the ledger has approved it.
///
/// # Errors
/// Fails if the ledger cannot be read.
pub fn adopt(ledger: &LedgerHandle) -> Result<(), StateError> {
    let Some(approved) = approved_key(ledger)? else {
        return Ok(());
    };
    // A fenced node is about to replace both of its keys.
    if approved == ledger.wallet().validator_key() || ledger.reader().store().fence() != Ok(None) {
        return Ok(());
    }

    if let Some(next) = next_key(ledger).filter(|next| next.public() == approved) {
        tracing::info!(key = %approved, "the ledger has approved the next validator key");
        ledger.wallet().set_validator_key(next);
    }
    Ok(())
}

/// Replaces `key` with the next key, if its epoch has come. Call this between two roles, before the
/// node votes in the epoch of `validators`. Blocks only if it replaces the key.
pub(crate) fn promote(
    ledger: &LedgerHandle,
    validators: &ValidatorSet,
    sign_log: &Path,
    key: &mut SecretKey,
) -> Result<(), RotationError> {
    let Some(next) = next_key(ledger) else {
        return Ok(());
    };

    // The keys are equal after a crash between the two steps of the promotion.
    let is_new = next.public() != key.public();
    let is_seated = |key: PublicKey| validators.0.iter().any(|seat| seat.key == key);
    // A private mesh may have given the seat to another member.
    let is_approved = is_seated(next.public()) || approved_key(ledger)? == Some(next.public());
    if is_new && (is_seated(key.public()) || !is_approved) {
        return Ok(());
    }

    tokio::task::block_in_place(|| -> Result<(), RotationError> {
        // This also syncs the ledger, so no restart returns to an epoch of the old key.
        if is_new {
            retire_sign_log(ledger.reader().store(), sign_log)?;
        }
        Ok(promote_next_validator_key(&keys_of(ledger.reader().dir()))?)
    })?;

    tracing::info!(key = %next.public(), "replaced the validator key");
    ledger.wallet().set_validator_key(next.clone());
    *key = next;
    Ok(())
}

/// Returns the next key. An unreadable one must not stop a validator that has its old key.
fn next_key(ledger: &LedgerHandle) -> Option<SecretKey> {
    match next_validator_key(&keys_of(ledger.reader().dir())) {
        Ok(next) => next,
        Err(error) => {
            tracing::warn!(rate_limited = true, %error, "cannot read the next validator key");
            None
        }
    }
}

/// Returns the newest validator key that the ledger has approved for this node.
fn approved_key(ledger: &LedgerHandle) -> Result<Option<PublicKey>, StateError> {
    let account = ledger.wallet().account();
    ledger.reader().read(|state: &dyn StateRead| {
        if query::network_kind(state)?.is_membership_closed() {
            let Some(node) = query::node_of_account(state, &account)? else {
                return Ok(None);
            };
            return Ok(query::member(state, node)?.map(|member| member.validator_key));
        }

        // The candidates follow the validators.
        let seats = query::pending_seats(state)?
            .unwrap_or_default()
            .requested(&query::next_validator_set(state)?);
        let newest = seats.iter().rfind(|seat| seat.account == account);
        Ok(newest.map(|seat| seat.key))
    })
}
