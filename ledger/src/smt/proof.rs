//! Inclusion and non-inclusion proofs for the state tree.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::bucket::{Leaf, split, subtree};
use super::node::{inner_hash, leaf_hash, path_of, turns_right, value_hash};
use super::page::{BOTTOM, Slot, TOP, left, right};
use super::read::{load_bucket, load_page};
use super::{DomainRoot, join};
use crate::state::{StateError, StateRead, keyspace, read_or_corrupt};
use crate::types::Hash;

/// A Merkle path from the state root to a key's leaf, or to where the leaf would be.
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
pub struct StateProof {
    /// The domain roots that make up the state root.
    pub domains: Vec<DomainRoot>,
    /// Sibling hashes along the path, from the root down.
    pub siblings: Vec<Hash>,
    /// For a non-inclusion proof, the path and value hash of the leaf that occupies the requested
    /// key's position. That leaf belongs to a different key.
    pub other_leaf: Option<(Hash, Hash)>,
}

/// The reason a state proof is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProofError {
    /// The key is outside the key ranges (domains) that the state root covers.
    #[error("the key is not in a committed domain of the state")]
    NoDomain,
    /// The proof has more than 256 siblings.
    #[error("the proof is deeper than the state tree")]
    TooLong,
    /// The leaf in a non-inclusion proof is invalid: it belongs to the requested key, or is not on
    /// that key's path.
    #[error("the other leaf does not prove that the key is absent")]
    Misplaced,
    /// The path does not hash to the domain's root.
    #[error("the proof does not match the root of its domain")]
    WrongDomainRoot,
    /// The domain roots do not hash to the state root.
    #[error("the proof does not match the state root")]
    WrongRoot,
}

/// Builds a proof of a key's value or absence in this state.
pub fn prove(state: &dyn StateRead, key: &[u8]) -> Result<StateProof, StateError> {
    let domains: Vec<DomainRoot> = read_or_corrupt(state, keyspace::DOMAIN_ROOTS)?;
    let root = domains
        .iter()
        .find(|root| key.first() == Some(&root.domain))
        .copied();
    let mut proof = StateProof {
        domains,
        siblings: Vec::new(),
        other_leaf: None,
    };
    let Some(DomainRoot { domain, root }) = root.filter(|root| root.root != Hash::ZERO) else {
        return Ok(proof);
    };

    let path = path_of(key);
    let mut page = load_page(state, domain, 0, &path, &root)?;
    let mut position = TOP;
    for depth in 0..=256_u16 {
        match page.slot(position) {
            Slot::Empty => break,
            bucket @ Slot::Bucket { .. } => {
                prove_in(
                    &load_bucket(state, domain, depth, &path, &bucket)?,
                    depth,
                    &path,
                    &mut proof,
                );
                break;
            }
            Slot::Inner(hash) => {
                if position >= BOTTOM {
                    page = load_page(state, domain, depth, &path, &hash)?;
                    position = TOP;
                }
                let (own, other) = if turns_right(&path, depth) {
                    (right(position), left(position))
                } else {
                    (left(position), right(position))
                };
                proof.siblings.push(page.slot(other).hash());
                position = own;
            }
        }
    }
    Ok(proof)
}

/// Completes the proof inside a bucket rooted at `depth`.
fn prove_in(mut leaves: &[Leaf], depth: u16, path: &Hash, proof: &mut StateProof) {
    for depth in depth..=256 {
        if let [] | [_] = leaves {
            break;
        }
        let (left, right) = split(leaves, depth);
        let (own, other) = if turns_right(path, depth) {
            (right, left)
        } else {
            (left, right)
        };
        proof.siblings.push(subtree(other, depth.saturating_add(1)));
        leaves = own;
    }
    proof.other_leaf = leaves.first().filter(|(found, _)| found != path).copied();
}

impl StateProof {
    /// Verifies that `key` has exactly `value` under `state_root`, or is absent if `value` is
    /// `None`.
    pub fn verify(
        &self,
        state_root: &Hash,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), ProofError> {
        let domain = key.first().ok_or(ProofError::NoDomain)?;
        let mut named = self.domains.iter().filter(|root| root.domain == *domain);
        let root = named.next().ok_or(ProofError::NoDomain)?.root;

        let path = path_of(key);
        let depth = u16::try_from(self.siblings.len())
            .ok()
            .filter(|depth| *depth <= 256)
            .ok_or(ProofError::TooLong)?;

        // Start from the leaf. An absent key ends at an empty slot, or at another key's leaf.
        let mut hash = match (value, &self.other_leaf) {
            (Some(value), None) => leaf_hash(&path, &value_hash(value)),
            (None, None) => Hash::ZERO,
            (None, Some((other, other_value))) => {
                let is_on_path =
                    (0..depth).all(|at| turns_right(other, at) == turns_right(&path, at));
                if *other == path || !is_on_path {
                    return Err(ProofError::Misplaced);
                }
                leaf_hash(other, other_value)
            }
            (Some(_), Some(_)) => return Err(ProofError::Misplaced),
        };

        for (at, sibling) in (0..depth).zip(&self.siblings).rev() {
            hash = if turns_right(&path, at) {
                inner_hash(sibling, &hash)
            } else {
                inner_hash(&hash, sibling)
            };
        }

        if hash != root {
            return Err(ProofError::WrongDomainRoot);
        }
        if join(&self.domains) == *state_root {
            Ok(())
        } else {
            Err(ProofError::WrongRoot)
        }
    }
}
