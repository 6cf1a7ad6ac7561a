//! Proof of possession of a key. Keys must be unique among members, so without the proof a member
//! could block an applicant by claiming a key that it sees in a pending transaction.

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
