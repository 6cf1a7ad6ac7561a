//! Test fixtures for this crate and the crates that depend on it.
#![allow(clippy::unwrap_used)]

use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{ChainId, Hash};

/// Returns the signing context of a chain named `test`.
pub fn context() -> ChainContext {
    ChainContext {
        chain: ChainId::new("test").unwrap(),
        genesis: Hash([7; 32]),
    }
}

/// Returns a secret key derived from `seed`.
pub fn key(seed: u8) -> SecretKey {
    SecretKey::from_seed([seed; 32])
}
