//! Buckets: the lowest subtrees of the state tree. Each holds a few leaves and is stored as one
//! record. All higher tree nodes are derived from the buckets.

use super::node::{inner_hash, leaf_hash, turns_right};
use crate::state::keyspace::LEAVES;
use crate::types::Hash;

/// Maximum number of leaves in a bucket. Larger buckets mean fewer inner tree nodes in memory, but
/// more data to read and write per change.
pub(super) const BUCKET: usize = 4;

/// A value paired with its tree path.
pub(super) type ByPath<T> = (Hash, T);
/// A leaf: its path and its value hash.
pub(super) type Leaf = ByPath<Hash>;
/// A leaf update: the new value hash, or `None` to delete it.
pub(super) type Change = ByPath<Option<Hash>>;

/// Encodes each leaf's path and value hash, in path order.
pub(super) fn encode(leaves: &[Leaf]) -> Vec<u8> {
    leaves
        .iter()
        .flat_map(|(path, value)| [path.0, value.0])
        .flatten()
        .collect()
}

/// Decodes a non-empty bucket written by [`encode`]. Returns `None` for any other input.
pub(super) fn decode(bytes: &[u8]) -> Option<Vec<Leaf>> {
    let (leaves, []) = bytes.as_chunks::<64>() else {
        return None;
    };
    let leaves: Vec<Leaf> = leaves.iter().filter_map(leaf).collect();
    let ascending = leaves
        .iter()
        .zip(leaves.iter().skip(1))
        .all(|((a, _), (b, _))| a < b);
    (ascending && (1..=BUCKET).contains(&leaves.len())).then_some(leaves)
}

fn leaf(bytes: &[u8; 64]) -> Option<Leaf> {
    let (path, value) = bytes.split_first_chunk::<32>()?;
    Some((Hash(*path), Hash(*value.first_chunk()?)))
}

/// Returns the hash of the subtree with these leaves, rooted at `depth`.
pub(super) fn subtree(leaves: &[Leaf], depth: u16) -> Hash {
    match leaves {
        [] => Hash::ZERO,
        [(path, value)] => leaf_hash(path, value),
        _ => {
            let (left, right) = split(leaves, depth);
            let below = depth.saturating_add(1);
            inner_hash(&subtree(left, below), &subtree(right, below))
        }
    }
}

/// Splits items sorted by path into the left and right subtree at `depth`.
pub(super) fn split<T>(sorted: &[ByPath<T>], depth: u16) -> (&[ByPath<T>], &[ByPath<T>]) {
    sorted.split_at(sorted.partition_point(|(path, _)| !turns_right(path, depth)))
}

/// Applies changes to leaves. Both inputs and the result are sorted by path.
pub(super) fn merge(leaves: &[Leaf], changes: &[Change]) -> Vec<Leaf> {
    let mut merged = Vec::with_capacity(leaves.len().saturating_add(changes.len()));
    let mut existing = leaves.iter().peekable();
    for (path, value) in changes {
        while let Some(leaf) = existing.next_if(|(before, _)| before < path) {
            merged.push(*leaf);
        }
        existing.next_if(|(same, _)| same == path);
        merged.extend(value.map(|value| (*path, value)));
    }
    merged.extend(existing.copied());
    merged
}

/// Returns the storage key of the bucket rooted at `depth` on `path`. The bits of `path` beyond
/// `depth` must be zero. The key contains the path prefix in whole bytes, then the depth. Buckets
/// do not overlap, so their keys sort in path order.
pub(super) fn storage_key(domain: u8, depth: u16, path: &Hash) -> Vec<u8> {
    let bytes = usize::from(depth.div_ceil(8));
    let mut key = Vec::with_capacity(bytes.saturating_add(3));
    key.extend_from_slice(&[LEAVES, domain]);
    key.extend(path.0.iter().take(bytes));
    // Distinct paths differ in one of their 256 bits, so a bucket's depth fits in a `u8`.
    key.push(u8::try_from(depth).unwrap_or(u8::MAX));
    key
}

/// Parses a bucket key into its domain, depth and path.
pub(super) fn place_of(key: &[u8]) -> Option<(u8, u16, Hash)> {
    let (&[prefix, domain], rest) = key.split_first_chunk::<2>()?;
    let (depth, path_bytes) = rest.split_last()?;
    let depth = u16::from(*depth);
    let mut path = Hash::ZERO;
    path.0
        .get_mut(..path_bytes.len())?
        .copy_from_slice(path_bytes);
    (prefix == LEAVES && path_bytes.len() == usize::from(depth.div_ceil(8)))
        .then_some((domain, depth, path))
}
