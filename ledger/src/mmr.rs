//! Merkle mountain range (MMR) over all blocks. An inclusion proof for any past block has about
//! twenty hashes.
//!
//! The state holds only the peaks, so it does not grow with the chain. Building a proof needs the
//! ids of all blocks.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::codec::encode;
use crate::state::{ChangeSet, StateError, StateRead, keyspace, read};
use crate::types::{BlockId, Hash, Height};

/// The peaks of the MMR, highest first. An MMR is a list of perfect binary trees (mountains), and a
/// peak is the root of one.
#[derive(
    Debug, Clone, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct Peaks {
    /// Number of blocks. The block at height `h` is leaf `h - 1`. Each set bit `i` in this number
    /// corresponds to one mountain of height `i`.
    pub count: u64,
    /// The root hash of each mountain.
    pub hashes: Vec<Hash>,
}

/// An inclusion proof for a block in the MMR.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct BlockProof {
    /// All peaks of the MMR.
    pub peaks: Peaks,
    /// Sibling hashes from the block's leaf up to its peak.
    pub siblings: Vec<Hash>,
}

fn leaf(block: &BlockId) -> Hash {
    Hash::derive("mesh30k range leaf v1", &[&block.0])
}

fn parent(left: &Hash, right: &Hash) -> Hash {
    Hash::derive("mesh30k range node v1", &[&left.0, &right.0])
}

impl Peaks {
    /// Returns the MMR root, which commits to the block count and all peaks.
    pub fn root(&self) -> Hash {
        Hash::derive("mesh30k range root v1", &[&encode(self)])
    }

    /// Locates the mountain that contains a leaf. Returns its peak index, its height and its first
    /// leaf.
    fn mountain(&self, index: u64) -> Option<(usize, u32, u64)> {
        let mut first = 0_u64;
        let mut position = 0_usize;
        for level in (0..u64::BITS).rev() {
            let size = 1_u64.checked_shl(level)?;
            if self.count & size == 0 {
                continue;
            }
            let next = first.checked_add(size)?;
            if index < next {
                return Some((position, level, first));
            }
            first = next;
            position = position.checked_add(1)?;
        }
        None
    }
}

/// Appends a block to the MMR, writing the new peaks to `changes`. Returns the new root.
pub fn append(
    state: &dyn StateRead,
    changes: &mut ChangeSet,
    block: &BlockId,
) -> Result<Hash, StateError> {
    let mut peaks: Peaks = read(state, keyspace::BLOCK_PEAKS)?.unwrap_or_default();
    let mut hash = leaf(block);
    let mut index = peaks.count;

    // Merge mountains of equal size, as a binary counter carries.
    while index & 1 == 1 {
        let left = peaks.hashes.pop().ok_or_else(|| StateError::Corrupt {
            key: hex::encode(keyspace::BLOCK_PEAKS),
            reason: "a peak is missing".into(),
        })?;
        hash = parent(&left, &hash);
        index >>= 1;
    }

    peaks.hashes.push(hash);
    peaks.count = peaks.count.saturating_add(1);
    changes.insert(keyspace::BLOCK_PEAKS.to_vec(), Some(encode(&peaks)));
    Ok(peaks.root())
}

/// Returns the current MMR root.
pub fn root(state: &dyn StateRead) -> Result<Hash, StateError> {
    let peaks: Peaks = read(state, keyspace::BLOCK_PEAKS)?.unwrap_or_default();
    Ok(peaks.root())
}

/// Returns the inclusion proof for the block at `height`, or `None` if there is no such block.
/// `blocks` lists the ids of all blocks from height 1 on.
pub fn prove(blocks: &[BlockId], height: Height) -> Option<BlockProof> {
    let mut index = usize::try_from(height.0.checked_sub(1)?)
        .ok()
        .filter(|index| *index < blocks.len())?;
    let mut level: Vec<Hash> = blocks.iter().map(leaf).collect();
    let mut hashes = Vec::new();
    let mut siblings = Vec::new();

    while !level.is_empty() {
        // Above the peak of the block's mountain, the index is out of range.
        if index < level.len()
            && let Some(sibling) = level.get(index ^ 1)
        {
            siblings.push(*sibling);
        }
        index >>= 1;
        let (pairs, peak) = level.as_chunks::<2>();
        hashes.extend_from_slice(peak);
        level = pairs
            .iter()
            .map(|[left, right]| parent(left, right))
            .collect();
    }

    hashes.reverse();
    Some(BlockProof {
        peaks: Peaks {
            count: blocks.len() as u64,
            hashes,
        },
        siblings,
    })
}

impl BlockProof {
    /// Returns whether the proof shows that `block` is at `height` under `root`.
    pub fn verify(&self, root: &Hash, height: Height, block: &BlockId) -> bool {
        let Some(mut index) = height.0.checked_sub(1) else {
            return false;
        };
        let Some((position, level, _)) = self.peaks.mountain(index) else {
            return false;
        };
        if self.siblings.len() as u64 != u64::from(level) || self.peaks.root() != *root {
            return false;
        }

        let mut hash = leaf(block);
        for sibling in &self.siblings {
            hash = if index & 1 == 1 {
                parent(sibling, &hash)
            } else {
                parent(&hash, sibling)
            };
            index >>= 1;
        }

        self.peaks.hashes.get(position) == Some(&hash)
            && self.peaks.hashes.len() as u64 == u64::from(self.peaks.count.count_ones())
    }
}
