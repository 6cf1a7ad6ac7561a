//! Loads and verifies pages and buckets from the state.

use super::bucket::{Leaf, subtree};
use super::page::{Page, Slot, TOP};
use super::{bucket, page};
use crate::state::{StateError, StateRead};
use crate::types::Hash;

/// Loads a page and checks its root hash.
///
/// # Errors
/// Fails if the page is missing, malformed or has a different hash.
pub(super) fn load_page(
    state: &dyn StateRead,
    domain: u8,
    depth: u16,
    at: &Hash,
    hash: &Hash,
) -> Result<Page, StateError> {
    let key = page::storage_key(domain, depth, at);
    let mut page = None;
    state.view(&key, &mut |bytes| page = Some(Page::decode(bytes)))?;
    let page = page.ok_or_else(|| corrupt(&key, "a page of the state tree is missing"))?;
    let page = page.ok_or_else(|| corrupt(&key, "malformed page of the state tree"))?;
    if page.slot(TOP).hash() == *hash {
        Ok(page)
    } else {
        Err(corrupt(&key, "a page of the state tree has the wrong hash"))
    }
}

/// Loads the bucket that `slot` refers to, at `depth` on `path`.
///
/// # Errors
/// Fails if the bucket is missing, malformed or has a different hash.
pub(super) fn load_bucket(
    state: &dyn StateRead,
    domain: u8,
    depth: u16,
    path: &Hash,
    slot: &Slot,
) -> Result<Vec<Leaf>, StateError> {
    let key = bucket::storage_key(domain, depth, &way(path, depth));
    let mut leaves = None;
    state.view(&key, &mut |bytes| leaves = Some(bucket::decode(bytes)))?;
    let leaves = leaves.ok_or_else(|| corrupt(&key, "a bucket of the state tree is missing"))?;
    let leaves = leaves.ok_or_else(|| corrupt(&key, "malformed bucket of the state tree"))?;
    if slot.leaves() == Some(leaves.len()) && slot.hash() == subtree(&leaves, depth) {
        Ok(leaves)
    } else {
        Err(corrupt(
            &key,
            "a bucket of the state tree has the wrong hash",
        ))
    }
}

pub(super) fn corrupt(key: &[u8], reason: &str) -> StateError {
    StateError::Corrupt {
        key: hex::encode(key),
        reason: reason.into(),
    }
}

/// Returns the first `depth` bits of a path, with the rest set to zero.
pub(super) fn way(path: &Hash, depth: u16) -> Hash {
    let mut way = Hash::ZERO;
    let mut left = depth;
    for (to, from) in way.0.iter_mut().zip(path.0) {
        *to = match left {
            0 => break,
            1..8 => from & !(0xFF_u8 >> left),
            _ => from,
        };
        left = left.saturating_sub(8);
    }
    way
}
