//! 32-byte BLAKE3 hashes.

use blake3::hazmat::HasherExt;
use borsh::{BorshDeserialize, BorshSerialize};
use std::fmt;
use std::str::FromStr;
use std::sync::LazyLock;

use super::serde_as_text;

/// A precomputed key derivation context, for hashes computed thousands of times per second.
pub(crate) struct HashContext(LazyLock<[u8; 32]>);

/// A reusable hasher for one context. Gives the same result as [`Hash::derive`].
pub(crate) struct PurposeHasher(blake3::Hasher);

impl HashContext {
    pub(crate) const fn new(context: fn() -> [u8; 32]) -> Self {
        Self(LazyLock::new(context))
    }

    pub(crate) fn hasher(&self) -> PurposeHasher {
        PurposeHasher(blake3::Hasher::new_from_context_key(&self.0))
    }
}

impl PurposeHasher {
    pub(crate) fn hash(&mut self, parts: &[&[u8]]) -> Hash {
        self.0.reset();
        for part in parts {
            self.0.update(part);
        }
        Hash(*self.0.finalize().as_bytes())
    }
}

/// A BLAKE3 hash. Its text form is hexadecimal.
#[derive(
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    std::hash::Hash,
    BorshSerialize,
    BorshDeserialize,
)]
pub struct Hash(pub [u8; 32]);

/// Error parsing a fixed-length hexadecimal value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not {bytes} bytes in hexadecimal")]
pub struct HexError {
    /// The input text.
    pub text: String,
    /// The expected length in bytes.
    pub bytes: usize,
}

impl Hash {
    /// The all-zero hash, which represents an empty tree.
    pub const ZERO: Self = Self([0; 32]);

    /// Returns the plain BLAKE3 hash, for content-addressed data such as modules and task inputs.
    pub fn of(content: &[u8]) -> Self {
        Self(*blake3::hash(content).as_bytes())
    }

    /// Hashes the concatenated parts with domain separation, so that a hash for one purpose is
    /// never valid for another.
    pub fn derive(context: &str, parts: &[&[u8]]) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key(context);
        for part in parts {
            hasher.update(part);
        }
        Self(*hasher.finalize().as_bytes())
    }

    /// Returns the raw bytes.
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Returns the first eight hexadecimal digits, for display.
    pub fn short(&self) -> String {
        let mut text = hex::encode(self.0);
        text.truncate(8);
        text
    }
}

impl fmt::Display for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Hash({})", self.short())
    }
}

impl FromStr for Hash {
    type Err = HexError;
    fn from_str(text: &str) -> Result<Self, HexError> {
        parse_hex(text).map(Self)
    }
}

serde_as_text!(Hash, "pattern": "^[0-9a-f]{64}$");

/// Parses exactly `N` bytes from hexadecimal.
pub(crate) fn parse_hex<const N: usize>(text: &str) -> Result<[u8; N], HexError> {
    let mut bytes = [0; N];
    hex::decode_to_slice(text, &mut bytes).map_err(|_| HexError {
        text: text.chars().take(160).collect(),
        bytes: N,
    })?;
    Ok(bytes)
}
