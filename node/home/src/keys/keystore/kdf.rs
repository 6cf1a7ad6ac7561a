//! Key derivation from a passphrase with Argon2id.

use argon2::{Algorithm, Argon2, Params, Version};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::error::Defect;

/// Maximum memory cost accepted from a key file, in KiB. This stops a malicious file from
/// exhausting memory.
const MAX_MEMORY_KIB: u32 = 1 << 20;
/// Maximum number of passes accepted from a key file.
const MAX_PASSES: u32 = 64;
/// Maximum parallelism (Argon2 lanes) accepted from a key file.
const MAX_LANES: u32 = 16;

/// Argon2id cost parameters, stored in each key file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Kdf {
    /// Memory cost, in KiB.
    pub memory_kib: u32,
    /// Number of passes over the memory.
    pub passes: u32,
    pub lanes: u32,
}

impl Kdf {
    /// Returns the parameters for user keys: OWASP's first recommendation for Argon2id (19 MiB, two
    /// passes, one lane).
    pub fn standard() -> Self {
        Self {
            memory_kib: 19_456,
            passes: 2,
            lanes: 1,
        }
    }

    /// Returns weak, fast parameters for local testnet keys. Strong parameters would slow testnet
    /// startup and add no security, because the passphrase is stored next to the keys.
    pub fn local_testnet() -> Self {
        Self {
            memory_kib: 64,
            passes: 1,
            lanes: 1,
        }
    }

    /// Derives the encryption key from a passphrase. Fails if the parameters are out of range.
    pub(super) fn derive(
        self,
        passphrase: &[u8],
        salt: &[u8],
    ) -> Result<Zeroizing<[u8; 32]>, Defect> {
        if self.memory_kib > MAX_MEMORY_KIB || self.passes > MAX_PASSES || self.lanes > MAX_LANES {
            return Err(Defect::KdfTooCostly {
                memory_kib: self.memory_kib,
                passes: self.passes,
                lanes: self.lanes,
            });
        }
        let params =
            Params::new(self.memory_kib, self.passes, self.lanes, Some(32)).map_err(Defect::Kdf)?;
        let mut key = Zeroizing::new([0_u8; 32]);
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
            .hash_password_into(passphrase, salt, &mut key[..])
            .map_err(Defect::Kdf)?;
        Ok(key)
    }
}
