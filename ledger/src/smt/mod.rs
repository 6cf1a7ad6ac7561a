//! The state commitment: one binary sparse Merkle tree (SMT) per key domain.
//!
//! The tree lets a light client verify any record, or its absence, against a certified state root.
//!
//! - A key's path is its 256-bit BLAKE3 hash. A subtree with a single leaf is represented by that
//!   leaf.
//! - The state root is the hash of all [`DomainRoot`]s.
//! - Leaves are stored next to the records, a few per *bucket*.
//! - The nodes above the buckets are grouped into *pages* of four levels. Pages are derived data,
//!   so a store may keep them only in memory ([`is_page`], [`rebuild_pages`]).
//!
//! [`update()`] applies all changes of a block in one pass. [`prove`] builds a [`StateProof`].

mod bucket;
mod node;
mod page;
mod proof;
mod read;
mod rebuild;
mod update;

pub use page::is_page;
pub use proof::{ProofError, StateProof, prove};
pub use rebuild::rebuild_pages;
pub use update::update;

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::codec::encode;
use crate::types::Hash;

/// The root of one domain's tree.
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
pub struct DomainRoot {
    /// The first byte of the domain's keys.
    pub domain: u8,
    /// The root hash, or [`Hash::ZERO`] for an empty tree.
    pub root: Hash,
}

/// Computes the state root from the domain roots.
fn join(roots: &Vec<DomainRoot>) -> Hash {
    Hash::derive("mesh30k state root v1", &[&encode(roots)])
}

/// Returns the domain roots of an empty state.
fn empty_roots() -> Vec<DomainRoot> {
    crate::state::keyspace::COMMITTED
        .map(|domain| DomainRoot {
            domain,
            root: Hash::ZERO,
        })
        .to_vec()
}
