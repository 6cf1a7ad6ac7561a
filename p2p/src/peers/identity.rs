//! Transport identities: ed25519 key pairs and the peer ids derived from their public keys.

use libp2p::PeerId;
use libp2p::identity::{Keypair, PublicKey, ed25519};

use crate::error::IdentityError;

/// Derives a key pair from a 32-byte ed25519 seed.
pub fn keypair_from_seed(mut seed: [u8; 32]) -> Result<Keypair, IdentityError> {
    // `ed25519_from_bytes` zeroizes the seed.
    Keypair::ed25519_from_bytes(&mut seed).map_err(IdentityError::Seed)
}

/// Returns the peer id for a 32-byte ed25519 public key, such as a node's transport key on the
/// ledger.
pub fn peer_id_of(public_key: &[u8; 32]) -> Result<PeerId, IdentityError> {
    let key = ed25519::PublicKey::try_from_bytes(public_key).map_err(IdentityError::PublicKey)?;
    Ok(PublicKey::from(key).to_peer_id())
}

/// Returns the ed25519 public key that a peer id contains, or `None` for another kind of peer id.
pub fn public_key_of(peer: &PeerId) -> Option<[u8; 32]> {
    Some(
        PublicKey::try_decode_protobuf(peer.as_ref().digest())
            .ok()?
            .try_into_ed25519()
            .ok()?
            .to_bytes(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_key_gives_same_peer_id() {
        let pair = keypair_from_seed([7; 32]).unwrap();
        let public = pair.public().try_into_ed25519().unwrap().to_bytes();
        assert_eq!(peer_id_of(&public).unwrap(), pair.public().to_peer_id());
        assert_eq!(public_key_of(&pair.public().to_peer_id()), Some(public));
    }
}
