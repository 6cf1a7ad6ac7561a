//! The BLAKE3 Merkle tree of a blob, and proofs that blocks belong to it. There is no I/O here.
//!
//! The leaves are 16 KiB blocks. An inner node is stored as the hashes of its two children. The
//! *proof* of a range of blocks consists of all inner nodes above them, in post-order. It gives the
//! hash of each of these blocks, so a node can also test local bytes against it.
//!
//! The *encoding* of a range is its proof, followed by its content. Unlike bao
//! (<https://github.com/oconnor663/bao>), it does not interleave the two, so the content is read
//! and written in one piece and is never copied. The `bao_tree` crate takes a third longer to
//! encode and verify 512 KiB in memory, and cannot prove a range without its content.

use std::ops::Range;

use blake3::hazmat::{
    ChainingValue, HasherExt as _, Mode, merge_subtrees_non_root, merge_subtrees_root,
};
use mesh30k_ledger::types::Hash;
use mesh30k_types::blob::BlobRef;

/// The unit of verification and transfer, in bytes. A blob of at most one block has no inner node.
pub(crate) const BLOCK_BYTES: u64 = 16 << 10;
/// Size of an inner node.
pub(super) const NODE_BYTES: usize = 64;

/// An inner node: the hashes of its left and right child.
pub(super) type Node = [ChainingValue; 2];

/// The blocks `start..end` below one node of the tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Subtree {
    start: u64,
    end: u64,
    /// The number of inner nodes that come before those of this subtree in post-order.
    nodes_before: u64,
}

impl Subtree {
    const fn root(size: u64) -> Self {
        Self {
            start: 0,
            end: size.div_ceil(BLOCK_BYTES),
            nodes_before: 0,
        }
    }

    const fn is_leaf(self) -> bool {
        self.end - self.start <= 1
    }

    /// Splits an inner node. The left child has the largest power of two that leaves a block for
    /// the right one.
    const fn children(self) -> [Self; 2] {
        let left_blocks = 1 << (self.end - self.start - 1).ilog2();
        let middle = self.start + left_blocks;
        let left = Self {
            end: middle,
            ..self
        };
        let right = Self {
            start: middle,
            end: self.end,
            nodes_before: self.nodes_before + left_blocks - 1,
        };
        [left, right]
    }

    /// Returns the index of an inner node in post-order. A subtree of n blocks has n - 1 of them.
    pub(super) const fn position(self) -> u64 {
        self.nodes_before + (self.end - self.start) - 2
    }

    /// Returns the bytes below the node. They may extend beyond the end of the blob.
    pub(super) const fn bytes(self) -> Range<u64> {
        self.start * BLOCK_BYTES..self.end.saturating_mul(BLOCK_BYTES)
    }

    const fn overlaps(self, range: &Range<u64>) -> bool {
        let bytes = self.bytes();
        bytes.start < range.end && range.start < bytes.end
    }
}

/// Returns the inner nodes above a range of a blob of `size` bytes, in post-order.
pub(super) fn inner_nodes(size: u64, range: &Range<u64>) -> Vec<Subtree> {
    let mut nodes = Vec::new();
    let mut pending = vec![Subtree::root(size)];
    while let Some(subtree) = pending.pop() {
        if !subtree.is_leaf() && subtree.overlaps(range) {
            nodes.push(subtree);
            pending.extend(subtree.children());
        }
    }
    nodes.reverse();
    nodes
}

/// Returns the size of the proof of a range, in bytes.
pub(crate) fn proof_bytes(size: u64, range: &Range<u64>) -> usize {
    inner_nodes(size, range).len() * NODE_BYTES
}

/// Returns the size of the encoding of a range, in bytes.
pub(crate) fn encoded_bytes(size: u64, range: &Range<u64>) -> usize {
    proof_bytes(size, range) + (range.end - range.start) as usize
}

/// Returns whether `range` is not empty, and consists of whole blocks of a blob of `size` bytes.
pub(crate) const fn is_whole_blocks(size: u64, range: &Range<u64>) -> bool {
    range.start < range.end
        && range.end <= size
        && range.start.is_multiple_of(BLOCK_BYTES)
        && (range.end == size || range.end.is_multiple_of(BLOCK_BYTES))
}

fn block_hasher(offset: u64) -> blake3::Hasher {
    let mut hasher = blake3::Hasher::new();
    hasher.set_input_offset(offset);
    hasher
}

fn parent_hash([left, right]: &Node, is_root: bool) -> ChainingValue {
    if is_root {
        merge_subtrees_root(left, right, Mode::Hash).into()
    } else {
        merge_subtrees_non_root(left, right, Mode::Hash)
    }
}

/// Computes the name and the inner nodes of a blob whose size is not known in advance.
#[derive(Default)]
pub(super) struct TreeHasher {
    /// The last block. It is finished only when more bytes follow, because it could be the root.
    block: Box<blake3::Hasher>,
    size: u64,
    /// The hashes of the complete subtrees before the last block, the largest first.
    subtrees: Vec<ChainingValue>,
}

impl TreeHasher {
    pub(super) const fn size(&self) -> u64 {
        self.size
    }

    /// Hashes the next bytes, and appends the inner nodes that they complete to `nodes`.
    pub(super) fn update(&mut self, mut bytes: &[u8], nodes: &mut Vec<Node>) {
        while !bytes.is_empty() {
            if self.block.count() == BLOCK_BYTES {
                self.finish_block(nodes);
            }
            let room_bytes = (BLOCK_BYTES - self.block.count()) as usize;
            let (head, rest) = bytes.split_at(room_bytes.min(bytes.len()));
            self.block.update(head);
            self.size += head.len() as u64;
            bytes = rest;
        }
    }

    fn finish_block(&mut self, nodes: &mut Vec<Node>) {
        // As in a binary counter, each carry merges two subtrees of the same size.
        let carries = (self.size / BLOCK_BYTES).trailing_zeros() as usize;
        let mut hash = self.block.finalize_non_root();
        for left in self.subtrees.drain(self.subtrees.len() - carries..).rev() {
            let node = [left, hash];
            hash = parent_hash(&node, false);
            nodes.push(node);
        }
        self.subtrees.push(hash);
        *self.block = block_hasher(self.size);
    }

    /// Returns the blob's name, and appends the remaining inner nodes to `nodes`.
    pub(super) fn finish(&self, nodes: &mut Vec<Node>) -> BlobRef {
        let mut hash = if self.subtrees.is_empty() {
            self.block.finalize().into()
        } else {
            self.block.finalize_non_root()
        };
        for (depth, left) in self.subtrees.iter().enumerate().rev() {
            let node = [*left, hash];
            hash = parent_hash(&node, depth == 0);
            nodes.push(node);
        }
        BlobRef {
            hash: Hash(hash),
            size: self.size,
        }
    }
}

/// A proof that matches the blob's hash.
pub(crate) struct Proof {
    blob: BlobRef,
    /// The offset of the first block.
    start: u64,
    block_hashes: Vec<ChainingValue>,
    /// In post-order.
    nodes: Vec<(Subtree, Node)>,
}

impl Proof {
    /// Returns `None` unless `bytes` are exactly the proof of `range`.
    pub(crate) fn verify(blob: BlobRef, range: &Range<u64>, bytes: &[u8]) -> Option<Self> {
        let subtrees = inner_nodes(blob.size, range);
        if !is_whole_blocks(blob.size, range) || bytes.len() != subtrees.len() * NODE_BYTES {
            return None;
        }
        let (hashes, _) = bytes.as_chunks();
        let (pairs, _) = hashes.as_chunks();
        let nodes: Vec<(Subtree, Node)> = subtrees.into_iter().zip(pairs.iter().copied()).collect();

        let root = Subtree::root(blob.size);
        let first_block = range.start / BLOCK_BYTES;
        let blocks = (range.end - range.start).div_ceil(BLOCK_BYTES);
        // A blob's only block keeps the blob's hash. All other entries are overwritten.
        let mut block_hashes = vec![blob.hash.0; blocks as usize];

        // Reversed post-order visits each node before its children, and the right child first.
        let mut expected = vec![blob.hash.0];
        for (subtree, node) in nodes.iter().rev() {
            if expected.pop()? != parent_hash(node, *subtree == root) {
                return None;
            }
            for (child, hash) in subtree.children().into_iter().zip(*node) {
                if !child.overlaps(range) {
                    continue;
                }
                if child.is_leaf() {
                    block_hashes[(child.start - first_block) as usize] = hash;
                } else {
                    expected.push(hash);
                }
            }
        }

        Some(Self {
            blob,
            start: range.start,
            block_hashes,
            nodes,
        })
    }

    /// Returns whether `block` is the block of the proven range that starts at `offset`.
    pub(crate) fn matches(&self, offset: u64, block: &[u8]) -> bool {
        let Some(expected) = offset
            .checked_sub(self.start)
            .and_then(|distance| self.block_hashes.get((distance / BLOCK_BYTES) as usize))
        else {
            return false;
        };
        if !offset.is_multiple_of(BLOCK_BYTES)
            || block.len() as u64 != BLOCK_BYTES.min(self.blob.size - offset)
        {
            return false;
        }

        if self.blob.size <= BLOCK_BYTES {
            return Hash::of(block).0 == *expected;
        }
        block_hasher(offset).update(block).finalize_non_root() == *expected
    }

    /// Returns the runs of blocks in `content` that equal the blob's bytes from `offset` on.
    pub(crate) fn matching<'a>(&self, offset: u64, content: &'a [u8]) -> Vec<Verified<'a>> {
        let mut runs: Vec<Range<usize>> = Vec::new();
        for (index, block) in content.chunks(BLOCK_BYTES as usize).enumerate() {
            let start = index * BLOCK_BYTES as usize;
            if !self.matches(offset + start as u64, block) {
                continue;
            }
            match runs.last_mut() {
                Some(run) if run.end == start => run.end += block.len(),
                _ => runs.push(start..start + block.len()),
            }
        }

        runs.into_iter()
            .map(|run| {
                let range = offset + run.start as u64..offset + run.end as u64;
                Verified {
                    nodes: self.nodes_above(&range),
                    content: &content[run],
                    range,
                }
            })
            .collect()
    }

    fn nodes_above(&self, range: &Range<u64>) -> Vec<(Subtree, Node)> {
        inner_nodes(self.blob.size, range)
            .into_iter()
            .flat_map(|subtree| {
                self.nodes
                    .binary_search_by_key(&subtree.position(), |(it, _)| it.position())
            })
            .map(|index| self.nodes[index])
            .collect()
    }
}

/// A range of a blob that matches the blob's hash, with the inner nodes above it.
pub(crate) struct Verified<'a> {
    pub(super) range: Range<u64>,
    pub(super) content: &'a [u8],
    /// In post-order.
    pub(super) nodes: Vec<(Subtree, Node)>,
}

impl<'a> Verified<'a> {
    /// Returns `None` unless `encoded` is exactly the encoding of `range`.
    pub(crate) fn decode(blob: BlobRef, range: Range<u64>, encoded: &'a [u8]) -> Option<Self> {
        let content_bytes = usize::try_from(range.end.checked_sub(range.start)?).ok()?;
        let (proof, content) = encoded.split_at(encoded.len().checked_sub(content_bytes)?);
        Proof::verify(blob, &range, proof)?
            .matching(range.start, content)
            .pop()
            .filter(|verified| verified.range == range)
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.content.len() as u64
    }
}

#[cfg(test)]
mod tests {
    use bao_tree::io::sync::outboard_post_order;
    use bao_tree::{BaoTree, BlockSize};
    use proptest::prelude::*;

    use super::*;

    fn content(size: u64) -> Vec<u8> {
        let mut bytes = vec![0; size as usize];
        blake3::Hasher::new().finalize_xof().fill(&mut bytes);
        bytes
    }

    fn hash(content: &[u8], step: usize) -> (BlobRef, Vec<Node>) {
        let mut hasher = TreeHasher::default();
        let mut nodes = Vec::new();
        for piece in content.chunks(step) {
            hasher.update(piece, &mut nodes);
        }
        (hasher.finish(&mut nodes), nodes)
    }

    fn prove(size: u64, nodes: &[Node], range: &Range<u64>) -> Vec<u8> {
        inner_nodes(size, range)
            .iter()
            .flat_map(|subtree| nodes[subtree.position() as usize].concat())
            .collect()
    }

    /// Earlier releases stored outboards with `bao_tree`.
    #[test]
    fn inner_nodes_equal_the_outboard_of_bao() {
        let all = content(35 * BLOCK_BYTES);
        let sizes = (0..35).flat_map(|blocks| [0, 1, 1_025].map(|odd| blocks * BLOCK_BYTES + odd));
        for size in sizes {
            let content = &all[..size as usize];
            let tree = BaoTree::new(size, BlockSize::from_chunk_log(4));
            let mut outboard = Vec::new();
            outboard_post_order(content, tree, &mut outboard).unwrap();

            for step in [5_000, 1 << 20] {
                let (blob, nodes) = hash(content, step);
                assert_eq!(blob, BlobRef::of(content));
                assert!(nodes.as_flattened().as_flattened() == outboard, "{size}");
                assert!(prove(size, &nodes, &(0..size)) == outboard, "{size}");
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]
        #[test]
        fn ranges_verify_unless_a_bit_is_flipped(size in 1..20 * BLOCK_BYTES, picks: (u8, u8, usize)) {
            let content = content(size);
            let (blob, nodes) = hash(&content, usize::MAX);
            let start = u64::from(picks.0) % size.div_ceil(BLOCK_BYTES) * BLOCK_BYTES;
            let range = start..size.min(start + (1 + u64::from(picks.1 % 8)) * BLOCK_BYTES);
            let wanted = &content[range.start as usize..range.end as usize];
            let proof = prove(size, &nodes, &range);
            let encoded = [&proof, wanted].concat();
            prop_assert_eq!(encoded.len(), encoded_bytes(size, &range));
            prop_assert!(Verified::decode(blob, range.clone(), &encoded).unwrap().content == wanted);

            // The second bit lies in the proof, if there is one.
            for bit in [picks.2 % (encoded.len() * 8), picks.2 % (proof.len() * 8).max(1)] {
                let mut flipped = encoded.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                prop_assert!(Verified::decode(blob, range.clone(), &flipped).is_none());
            }
            for resized in [&encoded[1..], &[&encoded[..], &[0]].concat(), &[]] {
                prop_assert!(Verified::decode(blob, range.clone(), resized).is_none());
            }
        }

        #[test]
        fn exactly_the_equal_blocks_match(size in 1..20 * BLOCK_BYTES, edits: [usize; 3]) {
            let content = content(size);
            let (blob, nodes) = hash(&content, usize::MAX);
            let proof = Proof::verify(blob, &(0..size), &prove(size, &nodes, &(0..size))).unwrap();
            let mut copy = content.clone();
            for edit in edits {
                copy[edit % content.len()] ^= 1;
            }

            let block = BLOCK_BYTES as usize;
            let pairs = content.chunks(block).zip(copy.chunks(block));
            let equal: Vec<&[u8]> = pairs.filter(|(a, b)| a == b).map(|(a, _)| a).collect();
            let runs = proof.matching(0, &copy);
            let matched: Vec<&[u8]> = runs.iter().flat_map(|run| run.content.chunks(block)).collect();
            prop_assert!(matched == equal);
            for run in runs {
                let above: Vec<u8> = run.nodes.iter().flat_map(|(_, node)| node.concat()).collect();
                prop_assert!(above == prove(size, &nodes, &run.range));
            }
        }
    }
}
