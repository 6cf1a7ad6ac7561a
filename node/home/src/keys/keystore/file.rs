//! The encrypted key file format. This module performs no I/O.

use chacha20poly1305::aead::{Aead as _, KeyInit as _, Payload};
use chacha20poly1305::{ChaCha20Poly1305, Nonce};
use ed25519_dalek::SigningKey;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::AccountId;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::error::Defect;
use super::kdf::Kdf;
use super::passphrase::Passphrase;

/// The format version of all keystore entries.
pub(super) const VERSION: u32 = 1;

/// The reason why a key file could not be decrypted.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum OpenError {
    /// The passphrase is wrong or the authenticated data was modified. The cipher cannot
    /// distinguish the two.
    Wrong,
    /// The file is malformed.
    Damaged(Defect),
}

/// The JSON content of a key file. Byte fields are hex-encoded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct KeyFile {
    version: u32,
    kdf: Kdf,
    #[serde(with = "super::hex_field")]
    salt: [u8; 16],
    #[serde(with = "super::hex_field")]
    nonce: [u8; 12],
    #[serde(with = "super::hex_field")]
    ciphertext: Vec<u8>,
    /// Ed25519 public key.
    #[serde(with = "super::hex_field")]
    public: [u8; 32],
    /// The key's account. Set only if it cannot be derived from the key, as after a rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    account: Option<AccountId>,
}

impl KeyFile {
    /// Encrypts a seed. `entropy` must be fresh random bytes: 16 for the salt, then 12 for the
    /// nonce. Pass `account` if it cannot be derived from the key.
    pub(super) fn seal(
        seed: &[u8; 32],
        passphrase: &Passphrase,
        kdf: Kdf,
        entropy: &[u8; 28],
        account: Option<AccountId>,
    ) -> Result<Self, Defect> {
        let mut file = Self {
            version: VERSION,
            kdf,
            salt: [0; 16],
            nonce: [0; 12],
            ciphertext: Vec::new(),
            public: public_of(seed),
            account,
        };
        let (salt, nonce) = entropy.split_at(16);
        file.salt.copy_from_slice(salt);
        file.nonce.copy_from_slice(nonce);
        let cipher = file.cipher(passphrase)?;
        let payload = Payload {
            msg: seed,
            aad: &file.associated_data(),
        };
        file.ciphertext = cipher
            .encrypt(&Nonce::from(file.nonce), payload)
            .map_err(Defect::Cipher)?;
        Ok(file)
    }

    /// Decrypts the seed.
    pub(super) fn open(&self, passphrase: &Passphrase) -> Result<Zeroizing<[u8; 32]>, OpenError> {
        self.check().map_err(OpenError::Damaged)?;
        let cipher = self.cipher(passphrase).map_err(OpenError::Damaged)?;

        let payload = Payload {
            msg: &self.ciphertext,
            aad: &self.associated_data(),
        };
        let opened = cipher
            .decrypt(&Nonce::from(self.nonce), payload)
            .map_err(|_| OpenError::Wrong)?;
        let opened = Zeroizing::new(opened);

        let mut seed = Zeroizing::new([0_u8; 32]);
        if opened.len() != seed.len() {
            return Err(OpenError::Damaged(Defect::SeedLength {
                bytes: opened.len(),
            }));
        }
        seed.copy_from_slice(&opened);
        if public_of(&seed) != self.public {
            return Err(OpenError::Damaged(Defect::KeyMismatch));
        }
        Ok(seed)
    }

    pub(super) fn check(&self) -> Result<(), Defect> {
        if self.version != VERSION {
            return Err(Defect::Version {
                found: self.version,
                supported: VERSION,
            });
        }
        Ok(())
    }

    pub(super) fn public(&self) -> [u8; 32] {
        self.public
    }

    /// Returns the key derivation parameters.
    pub(super) fn kdf(&self) -> Kdf {
        self.kdf
    }

    /// Returns the key's account. If none is stored, derives it from the public key.
    pub(super) fn account(&self) -> AccountId {
        self.account
            .unwrap_or_else(|| KeyPolicy::single(PublicKey(self.public)).account())
    }

    /// Returns the account if the file names one.
    pub(super) fn stored_account(&self) -> Option<AccountId> {
        self.account
    }

    fn cipher(&self, passphrase: &Passphrase) -> Result<ChaCha20Poly1305, Defect> {
        let key = self.kdf.derive(passphrase.as_bytes(), &self.salt)?;
        Ok(ChaCha20Poly1305::new((&*key).into()))
    }

    /// Returns the AEAD associated data. It makes any change to the KDF parameters, public key or
    /// account detectable.
    fn associated_data(&self) -> Vec<u8> {
        let mut associated_data = b"mesh30k key file".to_vec();
        for number in [
            self.version,
            self.kdf.memory_kib,
            self.kdf.passes,
            self.kdf.lanes,
        ] {
            associated_data.extend(number.to_le_bytes());
        }
        associated_data.extend(self.public);
        associated_data.extend(self.account.iter().flat_map(|account| account.0));
        associated_data
    }
}

fn public_of(seed: &[u8; 32]) -> [u8; 32] {
    SigningKey::from_bytes(seed).verifying_key().to_bytes()
}
