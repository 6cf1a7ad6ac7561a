//! Verified streaming with bao (<https://github.com/oconnor663/bao>).
//!
//! BLAKE3 is a Merkle tree. An *outboard* file stores the tree's inner nodes, in post-order. With
//! it, a holder can prove any range of blocks against the blob's hash.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bao_tree::io::BaoContentItem;
use bao_tree::io::sync::{
    DecodeResponseIter, Outboard, ReadAt, encode_ranges_validated, outboard_post_order,
};
use bao_tree::{BaoTree, BlockSize, ChunkNum, ChunkRanges, TreeNode};
use mesh30k_ledger::types::Hash;
use mesh30k_types::blob::BlobRef;

/// The unit of verification and transfer, in bytes. A blob of at most one block has no outboard.
pub(crate) const BLOCK_BYTES: u64 = 16 << 10;
const BLOCK_SIZE: BlockSize = BlockSize::from_chunk_log(4);
/// Size of an inner node: the hashes of its two children.
const NODE_BYTES: u64 = 64;
const BUFFER_BYTES: usize = 256 << 10;

/// Hashes `size` bytes of `content`, and writes their outboard to a new file.
pub(super) fn hash(content: impl Read, size: u64, outboard: &Path) -> io::Result<BlobRef> {
    let tree = BaoTree::new(size, BLOCK_SIZE);
    let root = if size > BLOCK_BYTES {
        let mut writer = BufWriter::new(File::create(outboard)?);
        let root = outboard_post_order(
            BufReader::with_capacity(BUFFER_BYTES, content),
            tree,
            &mut writer,
        )?;
        writer.flush()?;
        root
    } else {
        outboard_post_order(content, tree, io::sink())?
    };
    Ok(BlobRef {
        hash: Hash(*root.as_bytes()),
        size,
    })
}

/// A range of a blob that matches the blob's hash.
pub(crate) struct Verified {
    pub(super) range: Range<u64>,
    pub(super) content: Vec<u8>,
    nodes: Vec<(TreeNode, [u8; NODE_BYTES as usize])>,
}

impl Verified {
    /// Decodes a holder's response. Returns `None` unless it is exactly the requested range of
    /// `blob`.
    pub(crate) fn decode(blob: BlobRef, range: Range<u64>, mut encoded: &[u8]) -> Option<Self> {
        let chunks = chunks(&range);
        let tree = BaoTree::new(blob.size, BLOCK_SIZE);
        let mut content = Vec::with_capacity(encoded.len());
        let mut nodes = Vec::new();
        for item in DecodeResponseIter::new(blob.hash.0.into(), tree, &mut encoded, &chunks) {
            match item.ok()? {
                BaoContentItem::Leaf(leaf) => content.extend_from_slice(&leaf.data),
                BaoContentItem::Parent(parent) => {
                    let pair = [*parent.pair.0.as_bytes(), *parent.pair.1.as_bytes()];
                    nodes.push((parent.node, pair.as_flattened().try_into().ok()?));
                }
            }
        }

        if !encoded.is_empty() || content.len() as u64 != range.end - range.start {
            return None;
        }
        Some(Self {
            range,
            content,
            nodes,
        })
    }
}

/// A blob's open content file and outboard. Both may be incomplete.
#[derive(Debug)]
pub(super) struct BaoFile {
    pub(super) blob: BlobRef,
    pub(super) content: File,
    pub(super) outboard: Option<File>,
}

impl BaoFile {
    /// Reads whole blocks and returns them with their proof. Fails if they do not match the blob's
    /// hash.
    pub(super) fn encode(&self, range: &Range<u64>) -> io::Result<Vec<u8>> {
        let mut span = Span {
            start: range.start,
            bytes: vec![0; (range.end - range.start) as usize],
        };
        FileExt::read_exact_at(&self.content, &mut span.bytes, range.start)?;
        let mut encoded = Vec::with_capacity(span.bytes.len() + (8 << 10));
        encode_ranges_validated(span, self, &chunks(range), &mut encoded)
            .map_err(io::Error::other)?;
        Ok(encoded)
    }

    pub(super) fn write(&self, verified: &Verified) -> io::Result<()> {
        for (node, pair) in &verified.nodes {
            if let Some((outboard, offset)) = self.position(*node) {
                outboard.write_all_at(pair, offset)?;
            }
        }
        self.content
            .write_all_at(&verified.content, verified.range.start)
    }

    fn position(&self, node: TreeNode) -> Option<(&File, u64)> {
        Some((
            self.outboard.as_ref()?,
            self.tree().post_order_offset(node)?.value() * NODE_BYTES,
        ))
    }
}

impl Outboard for BaoFile {
    fn root(&self) -> blake3::Hash {
        self.blob.hash.0.into()
    }

    fn tree(&self) -> BaoTree {
        BaoTree::new(self.blob.size, BLOCK_SIZE)
    }

    fn load(&self, node: TreeNode) -> io::Result<Option<(blake3::Hash, blake3::Hash)>> {
        let Some((outboard, offset)) = self.position(node) else {
            return Ok(None);
        };
        let mut pair = [[0; 32]; 2];
        FileExt::read_exact_at(outboard, pair.as_flattened_mut(), offset)?;
        Ok(Some((pair[0].into(), pair[1].into())))
    }
}

/// A buffered part of a file. It saves one system call per block.
struct Span {
    start: u64,
    bytes: Vec<u8>,
}

impl ReadAt for Span {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        match position.checked_sub(self.start) {
            Some(offset) => self.bytes.read_at(offset, buffer),
            None => Ok(0),
        }
    }
}

fn chunks(range: &Range<u64>) -> ChunkRanges {
    ChunkRanges::from(ChunkNum::full_chunks(range.start)..ChunkNum::chunks(range.end))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn ranges_verify_unless_a_bit_is_flipped(size in 1..10 * BLOCK_BYTES, picks: (u8, u8, u32)) {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("content");
            let outboard = dir.path().join("outboard");
            let content: Vec<u8> = (0..size).map(|at| (at % 251) as u8).collect();
            std::fs::write(&path, &content).unwrap();
            let blob = hash(content.as_slice(), size, &outboard).unwrap();
            prop_assert_eq!(blob, BlobRef::of(&content));

            let start = u64::from(picks.0) % size.div_ceil(BLOCK_BYTES) * BLOCK_BYTES;
            let range = start..size.min(start + (1 + u64::from(picks.1 % 8)) * BLOCK_BYTES);
            let file = BaoFile { blob, content: File::open(path).unwrap(), outboard: File::open(outboard).ok() };
            let mut encoded = file.encode(&range).unwrap();
            let verified = Verified::decode(blob, range.clone(), &encoded).unwrap();
            prop_assert_eq!(&verified.content, &content[range.start as usize..range.end as usize]);

            let bit = picks.2 as usize % (encoded.len() * 8);
            encoded[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(Verified::decode(blob, range, &encoded).is_none());
        }
    }
}
