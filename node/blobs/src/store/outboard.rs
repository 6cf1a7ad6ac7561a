//! Outboards: the files that store the inner nodes of a blob's Merkle tree, in post-order.
//!
//! With its outboard, a holder can prove any range of a blob without hashing it. The format is that
//! of the `bao_tree` crate. A blob of at most one block has no outboard.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use mesh30k_types::blob::BlobRef;

use super::TempFile;
use super::merkle::{NODE_BYTES, Node, Subtree, TreeHasher, Verified, inner_nodes, proof_bytes};

/// Bytes read at a time to hash a file.
const BUFFER_BYTES: u64 = 256 << 10;
/// Inner nodes written at a time.
const BUFFER_NODES: usize = 1_024;

/// Hashes content as it passes, and writes its outboard to a temporary file.
pub(super) struct OutboardWriter {
    hasher: TreeHasher,
    unwritten: Vec<Node>,
    temp: TempFile,
    /// Created with the first node.
    file: Option<File>,
}

impl OutboardWriter {
    pub(super) fn new(temp: TempFile) -> Self {
        Self {
            hasher: TreeHasher::default(),
            unwritten: Vec::new(),
            temp,
            file: None,
        }
    }

    /// Returns the name and the outboard of a file.
    pub(super) fn hash_file(mut content: File, temp: TempFile) -> io::Result<(BlobRef, TempFile)> {
        let size = content.metadata()?.len();
        let mut writer = Self::new(temp);
        let mut buffer = vec![0; size.min(BUFFER_BYTES) as usize];
        while writer.size() < size {
            let piece = &mut buffer[..BUFFER_BYTES.min(size - writer.size()) as usize];
            content.read_exact(piece)?;
            writer.update(piece)?;
        }
        writer.finish()
    }

    /// Returns the size of the content so far.
    pub(super) const fn size(&self) -> u64 {
        self.hasher.size()
    }

    pub(super) fn update(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hasher.update(bytes, &mut self.unwritten);
        if self.unwritten.len() >= BUFFER_NODES {
            self.write_nodes()?;
        }
        Ok(())
    }

    /// Returns the name of the content, and its outboard.
    pub(super) fn finish(mut self) -> io::Result<(BlobRef, TempFile)> {
        let blob = self.hasher.finish(&mut self.unwritten);
        if !self.unwritten.is_empty() {
            self.write_nodes()?;
        }
        Ok((blob, self.temp))
    }

    fn write_nodes(&mut self) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(File::create(self.temp.path())?),
        };
        file.write_all(self.unwritten.as_flattened().as_flattened())?;
        self.unwritten.clear();
        Ok(())
    }
}

/// A blob's open content file and outboard. Both may be incomplete.
#[derive(Debug)]
pub(super) struct BlobFiles {
    pub(super) blob: BlobRef,
    pub(super) content: File,
    pub(super) outboard: Option<File>,
}

impl BlobFiles {
    /// Overwrites all of `encoded`, which must have the size of the range's encoding. With `verify`,
    /// fails unless the result matches the blob's hash.
    pub(super) fn encode(
        &self,
        range: &Range<u64>,
        verify: bool,
        encoded: &mut [u8],
    ) -> io::Result<()> {
        let (proof, content) = encoded.split_at_mut(proof_bytes(self.blob.size, range));
        self.read_proof(range, proof)?;
        self.content.read_exact_at(content, range.start)?;
        if verify && Verified::decode(self.blob, range.clone(), encoded).is_none() {
            return Err(ErrorKind::InvalidData.into());
        }
        Ok(())
    }

    /// Overwrites all of `proof`, which must have the size of the range's proof.
    pub(super) fn read_proof(&self, range: &Range<u64>, mut proof: &mut [u8]) -> io::Result<()> {
        let subtrees = inner_nodes(self.blob.size, range);
        for run in subtrees.chunk_by(|left, right| is_adjacent(*left, *right)) {
            let (nodes, rest) = proof.split_at_mut(run.len() * NODE_BYTES);
            self.outboard()?.read_exact_at(nodes, offset(run[0]))?;
            proof = rest;
        }
        Ok(())
    }

    /// Writes inner nodes that are in post-order.
    pub(super) fn write_nodes(&self, nodes: &[(Subtree, Node)]) -> io::Result<()> {
        for run in nodes.chunk_by(|(left, _), (right, _)| is_adjacent(*left, *right)) {
            let nodes: Vec<Node> = run.iter().map(|(_, node)| *node).collect();
            self.outboard()?
                .write_all_at(nodes.as_flattened().as_flattened(), offset(run[0].0))?;
        }
        Ok(())
    }

    fn outboard(&self) -> io::Result<&File> {
        Ok(self.outboard.as_ref().ok_or(ErrorKind::NotFound)?)
    }
}

const fn offset(subtree: Subtree) -> u64 {
    subtree.position() * NODE_BYTES as u64
}

/// Returns whether one system call can move both nodes.
const fn is_adjacent(left: Subtree, right: Subtree) -> bool {
    left.position() + 1 == right.position()
}
