//! Pages: groups of four levels of the state tree, each stored as one entry. Reading or writing a
//! page replaces up to 31 accesses to individual tree nodes.

use super::node::inner_hash;
use crate::state::keyspace::TREE;
use crate::types::Hash;

/// Position of the page's root node.
pub(super) const TOP: usize = 1;
/// First position of the lowest level. An inner node on that level is the root of another page.
pub(super) const BOTTOM: usize = 16;
const SLOTS: usize = 32;

/// The content of one position in a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Slot {
    /// An empty subtree.
    Empty,
    /// A subtree small enough for one bucket, with its hash and leaf count.
    Bucket { hash: Hash, leaves: u8 },
    /// A larger subtree, with its hash.
    Inner(Hash),
}

impl Slot {
    pub(super) const fn hash(&self) -> Hash {
        match self {
            Self::Empty => Hash::ZERO,
            Self::Bucket { hash, .. } | Self::Inner(hash) => *hash,
        }
    }

    /// Returns the number of leaves, or `None` for an inner node.
    pub(super) fn leaves(&self) -> Option<usize> {
        match self {
            Self::Empty => Some(0),
            Self::Bucket { leaves, .. } => Some(usize::from(*leaves)),
            Self::Inner(_) => None,
        }
    }
}

/// A page in binary-heap layout: the root is at 1, and the children of `i` are at `2i` and
/// `2i + 1`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Page([Slot; SLOTS]);

impl Page {
    pub(super) const fn new() -> Self {
        Self([Slot::Empty; SLOTS])
    }

    pub(super) fn slot(&self, position: usize) -> Slot {
        self.0.get(position).copied().unwrap_or(Slot::Empty)
    }

    pub(super) fn set(&mut self, position: usize, slot: Slot) {
        if let Some(place) = self.0.get_mut(position) {
            *place = slot;
        }
    }

    /// Computes an inner node's hash from its children.
    pub(super) fn joined(&self, position: usize) -> Hash {
        inner_hash(
            &self.slot(left(position)).hash(),
            &self.slot(right(position)).hash(),
        )
    }

    /// Encodes two little-endian position bitmaps (inner nodes, then buckets), followed by the
    /// occupied slots in order.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut inner = 0_u32;
        let mut buckets = 0_u32;
        let mut bytes = 8_usize;
        let mut bit = 1_u32;
        for slot in &self.0 {
            match slot {
                Slot::Empty => {}
                Slot::Inner(_) => {
                    inner |= bit;
                    bytes = bytes.saturating_add(32);
                }
                Slot::Bucket { .. } => {
                    buckets |= bit;
                    bytes = bytes.saturating_add(33);
                }
            }
            bit = bit.wrapping_shl(1);
        }

        let mut out = Vec::with_capacity(bytes);
        out.extend_from_slice(&inner.to_le_bytes());
        out.extend_from_slice(&buckets.to_le_bytes());
        for slot in &self.0 {
            match slot {
                Slot::Empty => {}
                Slot::Inner(hash) => out.extend_from_slice(&hash.0),
                Slot::Bucket { hash, leaves } => {
                    out.extend_from_slice(&hash.0);
                    out.push(*leaves);
                }
            }
        }
        out
    }

    /// Decodes a page written by [`Page::encode`]. Returns `None` for any other input.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (inner, rest) = bytes.split_first_chunk::<4>()?;
        let (buckets, mut rest) = rest.split_first_chunk::<4>()?;
        let inner = u32::from_le_bytes(*inner);
        let buckets = u32::from_le_bytes(*buckets);
        if inner & buckets != 0 {
            return None;
        }

        let mut page = Self::new();
        let mut bit = 1_u32;
        for slot in &mut page.0 {
            if inner & bit != 0 {
                *slot = Slot::Inner(take(&mut rest)?);
            } else if buckets & bit != 0 {
                let hash = take(&mut rest)?;
                let (leaves, after) = rest.split_first()?;
                *slot = Slot::Bucket {
                    hash,
                    leaves: *leaves,
                };
                rest = after;
            }
            bit = bit.wrapping_shl(1);
        }
        rest.is_empty().then_some(page)
    }
}

fn take(rest: &mut &[u8]) -> Option<Hash> {
    let (hash, after) = rest.split_first_chunk::<32>()?;
    *rest = after;
    Some(Hash(*hash))
}

pub(super) const fn left(position: usize) -> usize {
    position.wrapping_shl(1)
}

pub(super) const fn right(position: usize) -> usize {
    position.wrapping_shl(1) | 1
}

/// Returns the storage key of the page rooted at `depth` (a multiple of 4) on `path`. The key uses
/// one byte per nibble of the path, so a page sorts directly before its descendants.
pub(super) fn storage_key(domain: u8, depth: u16, path: &Hash) -> Vec<u8> {
    let halves = usize::from(depth >> 2);
    let mut key = Vec::with_capacity(halves.saturating_add(2));
    key.extend_from_slice(&[TREE, domain]);
    key.extend(
        path.0
            .iter()
            .flat_map(|byte| [byte >> 4, byte & 15])
            .take(halves),
    );
    key
}

/// Returns whether a key belongs to a tree page. Pages are derived from the buckets and need not be
/// stored; see [`super::rebuild_pages`].
pub fn is_page(key: &[u8]) -> bool {
    key.first() == Some(&TREE)
}
