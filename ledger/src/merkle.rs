//! Merkle tree over a list, shaped as in RFC 9162. Used for a block's transactions and outcomes.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::types::Hash;

/// An inclusion proof for one leaf of a list.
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
pub struct ListProof {
    /// Index of the leaf.
    pub index: u64,
    /// Number of leaves in the list.
    pub size: u64,
    /// Sibling hashes from the leaf upwards.
    pub siblings: Vec<Hash>,
}

fn leaf_hash(leaf: &Hash) -> Hash {
    Hash(*blake3::keyed_hash(b"mesh30k list tree: leaf hash v1.", &leaf.0).as_bytes())
}

fn node_hash(left: &Hash, right: &Hash) -> Hash {
    let mut bytes = [0; 64];
    let (first, second) = bytes.split_at_mut(32);
    first.copy_from_slice(&left.0);
    second.copy_from_slice(&right.0);
    Hash(*blake3::keyed_hash(b"mesh30k list tree: node hash v1.", &bytes).as_bytes())
}

/// Returns the root of the list. The root also commits to the number of leaves. An empty list gives
/// [`Hash::ZERO`].
pub fn root(leaves: &[Hash]) -> Hash {
    let mut level: Vec<Hash> = leaves.iter().map(leaf_hash).collect();
    while level.len() > 1 {
        level = parents(&level);
    }
    finish(
        leaves.len() as u64,
        level.first().copied().unwrap_or(Hash::ZERO),
    )
}

/// All hashes of a list's tree, from which any number of proofs can be read.
#[derive(Debug)]
pub struct ListTree {
    /// The levels from the leaves upwards.
    levels: Vec<Vec<Hash>>,
}

impl ListTree {
    /// Builds the tree over `leaves`.
    pub fn new(leaves: &[Hash]) -> Self {
        let bottom: Vec<Hash> = leaves.iter().map(leaf_hash).collect();
        let levels = std::iter::successors(Some(bottom), |level| {
            (level.len() > 1).then(|| parents(level))
        });
        Self {
            levels: levels.collect(),
        }
    }

    /// Returns the inclusion proof for the leaf at `index`, or `None` if it is out of range.
    pub fn prove(&self, index: usize) -> Option<ListProof> {
        let size = self
            .levels
            .first()
            .map(Vec::len)
            .filter(|size| index < *size)?;
        let mut siblings = Vec::new();
        let mut at = index;
        for level in &self.levels {
            siblings.extend(level.get(at ^ 1));
            at >>= 1;
        }
        Some(ListProof {
            index: index as u64,
            size: size as u64,
            siblings,
        })
    }
}

impl ListProof {
    /// Computes the root from a leaf and this proof. Returns `None` if the proof is malformed.
    pub fn root_from(&self, leaf: &Hash) -> Option<Hash> {
        if self.index >= self.size {
            return None;
        }
        let mut at = self.index;
        let mut last = self.size.checked_sub(1)?;
        let mut siblings = self.siblings.iter();
        let mut hash = leaf_hash(leaf);
        while last > 0 {
            // The last node of an odd-length level has no sibling and is promoted unchanged.
            if at & 1 == 1 {
                hash = node_hash(siblings.next()?, &hash);
            } else if at < last {
                hash = node_hash(&hash, siblings.next()?);
            }
            at >>= 1;
            last >>= 1;
        }
        siblings.next().is_none().then(|| finish(self.size, hash))
    }
}

fn parents(level: &[Hash]) -> Vec<Hash> {
    level
        .chunks(2)
        .filter_map(|pair| match pair {
            [left, right] => Some(node_hash(left, right)),
            [single] => Some(*single),
            _ => None,
        })
        .collect()
}

fn finish(size: u64, top: Hash) -> Hash {
    if size == 0 {
        Hash::ZERO
    } else {
        Hash::derive("mesh30k list root v1", &[&size.to_le_bytes(), &top.0])
    }
}
