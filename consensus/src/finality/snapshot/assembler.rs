//! Reassembly of a snapshot from chunks that arrive in any order and from any peer.

use std::collections::BTreeMap;

use mesh30k_ledger::types::Hash;

use super::chunk::{self, Pair};
use super::{SnapshotError, VerifiedManifest};
use crate::finality::tip::FinalTip;

/// Verifies each chunk as it arrives, and the state root at the end.
#[derive(Debug)]
pub struct Assembler {
    manifest: VerifiedManifest,
    /// Maps the index of each received chunk to its first and last key.
    spans: BTreeMap<usize, (Vec<u8>, Vec<u8>)>,
}

impl Assembler {
    /// Creates an assembler that has received no chunks.
    pub fn new(manifest: VerifiedManifest) -> Self {
        Self {
            manifest,
            spans: BTreeMap::new(),
        }
    }

    /// Returns the manifest of the snapshot being assembled.
    pub fn manifest(&self) -> &VerifiedManifest {
        &self.manifest
    }

    /// Verifies a chunk and returns its key-value pairs, which the caller must write. A rejected
    /// chunk still counts as missing.
    pub fn on_chunk(&mut self, index: usize, bytes: &[u8]) -> Result<Vec<Pair>, SnapshotError> {
        let chunks = self.manifest.manifest().chunks.len();
        if self.spans.contains_key(&index) {
            return Err(SnapshotError::NotWanted { index, chunks });
        }
        let info = self
            .manifest
            .manifest()
            .chunks
            .get(index)
            .ok_or(SnapshotError::NotWanted { index, chunks })?;
        let pairs = chunk::open(index, info, bytes)?;

        // The keys must lie between those of the nearest chunks received so far.
        if let (Some(first), Some(last)) = (pairs.first(), pairs.last()) {
            let before = self.spans.range(..index).next_back();
            let after = self.spans.range(index..).next();
            let follows = before.is_none_or(|(_, span)| span.1 < first.0);
            let precedes = after.is_none_or(|(_, span)| last.0 < span.0);
            if !(follows && precedes) {
                return Err(SnapshotError::ChunkContent {
                    index,
                    what: "its keys overlap those of another chunk",
                });
            }
            self.spans.insert(index, (first.0.clone(), last.0.clone()));
        }
        Ok(pairs)
    }

    /// Returns the indices of the first `limit` missing chunks.
    pub fn missing(&self, limit: usize) -> Vec<usize> {
        let all = 0..self.manifest.manifest().chunks.len();
        all.filter(|index| !self.spans.contains_key(index))
            .take(limit)
            .collect()
    }

    /// Returns whether all chunks have been received.
    pub fn is_complete(&self) -> bool {
        self.spans.len() == self.manifest.manifest().chunks.len()
    }

    /// Verifies the assembled state. `recompute` must compute the state root from the leaves of all
    /// written data, as the ledger crate does. The state may be used only after this returns `Ok`.
    pub fn finish<E: std::fmt::Display>(
        self,
        recompute: impl FnOnce() -> Result<Hash, E>,
    ) -> Result<FinalTip, SnapshotError> {
        if !self.is_complete() {
            let chunks = self.manifest.manifest().chunks.len();
            return Err(SnapshotError::Incomplete {
                missing: chunks - self.spans.len(),
                chunks,
            });
        }
        let found = recompute().map_err(|error| SnapshotError::Recompute {
            reason: error.to_string(),
        })?;
        let certified = self.manifest.manifest().commitment.state_root;
        if found != certified {
            return Err(SnapshotError::RootMismatch { found, certified });
        }
        Ok(self.manifest.tip())
    }
}
