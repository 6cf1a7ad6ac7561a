//! One generation of a host's signing keys.

use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::types::TimeMs;
use zeroize::Zeroizing;

/// Domain separation context for deriving agent keys from the seed.
const AGENT_KEY_CONTEXT: &str = "mesh30k agent key v1";

/// A host key and its agent keys. All derive from one seed, so a host with 300 agents needs only
/// one key file.
pub struct Generation {
    number: u32,
    made_at: TimeMs,
    seed: Zeroizing<[u8; 32]>,
}

impl Generation {
    pub(super) const fn new(number: u32, made_at: TimeMs, seed: Zeroizing<[u8; 32]>) -> Self {
        Self {
            number,
            made_at,
            seed,
        }
    }

    /// Returns the generation number, which increases with each key rotation. Generation 1 is
    /// derived from the node's account key.
    pub const fn number(&self) -> u32 {
        self.number
    }

    /// Returns the modification time of the key file.
    pub const fn made_at(&self) -> TimeMs {
        self.made_at
    }

    /// Returns the host key, which signs heartbeat batches and receipts.
    pub fn host(&self) -> SecretKey {
        SecretKey::from_seed(*self.seed)
    }

    /// Returns the signing key of agent `index`, used for receipts. A host's agents are numbered in
    /// order of registration.
    pub fn agent(&self, index: u32) -> SecretKey {
        let mut material = Zeroizing::new([0_u8; 36]);
        material[..32].copy_from_slice(&self.seed[..]);
        material[32..].copy_from_slice(&index.to_le_bytes());
        SecretKey::from_seed(blake3::derive_key(AGENT_KEY_CONTEXT, &material[..]))
    }
}
