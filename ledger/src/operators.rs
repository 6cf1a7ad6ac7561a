//! The operator keys, which authorise freezes and thaws. They can change, so read them from the
//! state.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use std::collections::BTreeSet;

use crate::finality::ValidatorSet;
use crate::key_policy::KeyPolicy;
use crate::keys::{PublicKey, verify};
use crate::signing::KeyedSignature;
use crate::types::Hash;

/// Maximum number of operator keys.
pub const MAX_OPERATORS: usize = 16;

/// The operator multisig: `threshold` of these keys must sign a freeze or thaw.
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
pub struct Operators {
    /// Number of signatures required. At least 1.
    pub threshold: u8,
    /// The operator keys. At most 16.
    pub keys: Vec<PublicKey>,
}

impl Operators {
    /// Returns whether there are at most 16 distinct keys and the threshold can be met.
    pub fn is_well_formed(&self) -> bool {
        let distinct: BTreeSet<_> = self.keys.iter().collect();
        let threshold = usize::from(self.threshold);
        distinct.len() == self.keys.len()
            && (1..=distinct.len()).contains(&threshold)
            && distinct.len() <= MAX_OPERATORS
    }

    /// Returns the only operator key, if there is just one, and its account has the only seat among
    /// `validators`.
    pub fn sole_authority(&self, validators: &ValidatorSet) -> Option<PublicKey> {
        match (self.keys.as_slice(), validators.0.as_slice()) {
            ([key], [seat]) if KeyPolicy::single(*key).account() == seat.account => Some(*key),
            _ => None,
        }
    }

    /// Counts the distinct operators with a valid signature over `message`.
    pub fn count_valid(&self, message: &Hash, signatures: &[KeyedSignature]) -> usize {
        let valid: BTreeSet<_> = signatures
            .iter()
            .filter(|keyed| self.keys.contains(&keyed.key))
            .filter(|keyed| verify(&keyed.key, message.as_bytes(), &keyed.signature))
            .map(|keyed| keyed.key)
            .collect();
        valid.len()
    }
}
