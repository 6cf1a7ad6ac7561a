//! Proof of possession. No two members may have the same key, so without it a member could claim a
//! key that it sees in a pending transaction.

use crate::keys::{PublicKey, Signature, verify};
use crate::rejection::Rejection;
use crate::types::Hash;

/// Rejects a key that has not signed `message`. The message must name who claims the key, so that
/// nobody can copy the proof.
pub(crate) fn check_possession(
    key: &PublicKey,
    message: &Hash,
    signature: &Signature,
) -> Result<(), Rejection> {
    if verify(key, message.as_bytes(), signature) {
        Ok(())
    } else {
        Err(Rejection::KeyUnproven(*key))
    }
}
