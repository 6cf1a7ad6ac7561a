//! Key policies: the threshold multisig rule of an account.

use borsh::{BorshDeserialize, BorshSerialize, io};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::codec::encode;
use crate::keys::PublicKey;
use crate::types::{AccountId, Hash};

/// Maximum number of keys in a policy.
pub const MAX_KEYS: usize = 16;

/// The keys of a policy. A single key, the common case, is stored without a heap allocation,
/// because a block reads and writes thousands of policies.
pub type Keys = SmallVec<PublicKey, 1>;

/// A threshold multisig policy: at least `threshold` of the keys must sign.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct KeyPolicy {
    /// Number of signatures required. At least 1.
    pub threshold: u8,
    /// The keys in strictly ascending order. At most [`MAX_KEYS`].
    #[borsh(serialize_with = "write_keys", deserialize_with = "read_keys")]
    #[schemars(with = "Vec<PublicKey>")]
    pub keys: Keys,
}

impl KeyPolicy {
    /// Creates a single-key policy.
    pub fn single(key: PublicKey) -> Self {
        Self {
            threshold: 1,
            keys: Keys::from([key]),
        }
    }

    /// Creates a `threshold`-of-`keys` policy. Sorts and deduplicates the keys.
    pub fn new(threshold: u8, mut keys: Vec<PublicKey>) -> Self {
        keys.sort();
        keys.dedup();
        Self {
            threshold,
            keys: keys.into(),
        }
    }

    /// Returns whether the policy is satisfiable and in canonical form.
    pub fn is_well_formed(&self) -> bool {
        let ascending = self
            .keys
            .iter()
            .zip(self.keys.iter().skip(1))
            .all(|(a, b)| a < b);
        let threshold = usize::from(self.threshold);
        ascending && threshold >= 1 && threshold <= self.keys.len() && self.keys.len() <= MAX_KEYS
    }

    /// Derives an account id from the account's initial key policy.
    pub fn account(&self) -> AccountId {
        AccountId::from_hash(&Hash::derive("mesh30k account v1", &[&encode(self)]))
    }

    /// Returns whether the policy includes this key.
    pub fn contains(&self, key: &PublicKey) -> bool {
        self.keys.binary_search(key).is_ok()
    }
}

/// Encodes the keys like a `Vec`.
fn write_keys<W: io::Write>(keys: &Keys, writer: &mut W) -> io::Result<()> {
    BorshSerialize::serialize(keys.as_slice(), writer)
}

/// Decodes the keys like a `Vec`, without preallocating from the untrusted length prefix.
fn read_keys<R: io::Read>(reader: &mut R) -> io::Result<Keys> {
    let mut keys = Keys::new();
    for _ in 0..u32::deserialize_reader(reader)? {
        keys.push(PublicKey::deserialize_reader(reader)?);
    }
    Ok(keys)
}
