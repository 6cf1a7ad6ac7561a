//! Ed25519 keys and signatures.
//!
//! Signing uses ed25519-dalek. Verification uses ed25519-zebra, which follows ZIP-215.

use borsh::{BorshDeserialize, BorshSerialize};
use ed25519_dalek::Signer;
use ed25519_dalek::rand_core::{Infallible, TryCryptoRng, TryRng, utils};
use std::fmt;
use std::str::FromStr;

use crate::types::{HexError, parse_hex, serde_as_text};

/// An Ed25519 public key. Its text form is hexadecimal.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, std::hash::Hash, BorshSerialize, BorshDeserialize,
)]
pub struct PublicKey(pub [u8; 32]);

/// An Ed25519 signature. Its text form is hexadecimal.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, std::hash::Hash, BorshSerialize, BorshDeserialize,
)]
pub struct Signature(pub [u8; 64]);

/// A signing key, wiped from memory when dropped.
#[derive(Clone)]
pub struct SecretKey(ed25519_dalek::SigningKey);

impl SecretKey {
    /// Derives a key from a seed. The caller must zeroise its own copy of the seed.
    pub fn from_seed(seed: [u8; 32]) -> Self {
        Self(ed25519_dalek::SigningKey::from_bytes(&seed))
    }

    /// Returns the seed, for encrypted storage.
    pub fn to_seed(&self) -> [u8; 32] {
        self.0.to_bytes()
    }

    /// Returns the public key.
    pub fn public(&self) -> PublicKey {
        PublicKey(self.0.verifying_key().to_bytes())
    }

    /// Signs a message. Always pass a [`crate::signing::signing_hash`], never raw content.
    pub fn sign(&self, message: &[u8]) -> Signature {
        Signature(self.0.sign(message).to_bytes())
    }
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SecretKey(of {})", self.public())
    }
}

macro_rules! hex_text {
    ($name:ident, $digits:literal) => {
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&hex::encode(self.0))
            }
        }
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let text: String = hex::encode(self.0).chars().take(8).collect();
                write!(f, concat!(stringify!($name), "({})"), text)
            }
        }
        impl FromStr for $name {
            type Err = HexError;
            fn from_str(text: &str) -> Result<Self, HexError> {
                parse_hex(text).map(Self)
            }
        }
        serde_as_text!($name, "pattern": concat!("^[0-9a-f]{", $digits, "}$"));
    };
}

impl PublicKey {
    /// Returns whether this is a valid Ed25519 public key.
    pub fn is_valid(&self) -> bool {
        ed25519_zebra::VerificationKey::try_from(self.0).is_ok()
    }
}

hex_text!(PublicKey, 64);
hex_text!(Signature, 128);

/// Returns whether the signature is valid under the ZIP-215 rules.
pub fn verify(key: &PublicKey, message: &[u8], signature: &Signature) -> bool {
    ed25519_zebra::VerificationKey::try_from(key.0).is_ok_and(|key| {
        key.verify(&ed25519_zebra::Signature::from(signature.0), message)
            .is_ok()
    })
}

/// Returns whether *all* signatures are valid. Agrees with [`verify`] on each one.
pub fn verify_batch(items: &[(PublicKey, &[u8], Signature)]) -> bool {
    let mut verifier = ed25519_zebra::batch::Verifier::new();
    for (key, message, signature) in items {
        let key = ed25519_zebra::VerificationKeyBytes::from(key.0);
        verifier.queue((key, ed25519_zebra::Signature::from(signature.0), *message));
    }
    verifier.verify(BatchRng::of(items)).is_ok()
}

/// The source of a batch's random factors. It is derived from a hash of the whole batch, so the
/// ledger needs no entropy, and an attacker cannot choose a signature after learning the factors.
struct BatchRng(blake3::OutputReader);

impl BatchRng {
    fn of(items: &[(PublicKey, &[u8], Signature)]) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("mesh30k batch verification v2");
        for (key, message, signature) in items {
            hasher.update(&key.0);
            hasher.update(&(message.len() as u64).to_le_bytes());
            hasher.update(message);
            hasher.update(&signature.0);
        }
        Self(hasher.finalize_xof())
    }
}

impl TryRng for BatchRng {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        utils::next_word_via_fill(self)
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        utils::next_word_via_fill(self)
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        self.0.fill(bytes);
        Ok(())
    }
}

impl TryCryptoRng for BatchRng {}
