//! Validator sets.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::codec::encode;
use crate::keys::PublicKey;
use crate::types::{AccountId, Hash, NodeId};

/// A member of a validator set.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Validator {
    /// The validator's node.
    pub node: NodeId,
    /// The key for signing headers and votes. It is used for nothing else.
    pub key: PublicKey,
    /// The account that receives the validator's share of the fees.
    pub account: AccountId,
}

/// The validators of an epoch, in ascending order of node id.
#[derive(
    Debug,
    Clone,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(transparent)]
pub struct ValidatorSet(pub Vec<Validator>);

impl ValidatorSet {
    /// Returns the number of votes needed for a certificate: two thirds, rounded up.
    pub fn quorum(&self) -> usize {
        self.0.len().saturating_mul(2).div_ceil(3)
    }

    /// Returns a node whose seat is not in `earlier` with the same key and account.
    pub fn added_since(&self, earlier: &Self) -> Option<NodeId> {
        self.0
            .iter()
            .find(|seat| !earlier.0.contains(seat))
            .map(|seat| seat.node)
    }

    /// Returns the number of validators.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Looks up a validator by node id.
    pub fn get(&self, node: NodeId) -> Option<&Validator> {
        self.0.iter().find(|validator| validator.node == node)
    }

    /// Returns whether node ids are strictly ascending and keys are distinct, as the ledger
    /// requires.
    pub fn is_well_formed(&self) -> bool {
        let ascending = self
            .0
            .iter()
            .zip(self.0.iter().skip(1))
            .all(|(a, b)| a.node < b.node);
        let keys: std::collections::BTreeSet<_> =
            self.0.iter().map(|validator| validator.key).collect();
        ascending && keys.len() == self.0.len()
    }

    /// Returns the hash that identifies the set in headers.
    pub fn hash(&self) -> Hash {
        Hash::derive("mesh30k validator set v1", &[&encode(self)])
    }
}
