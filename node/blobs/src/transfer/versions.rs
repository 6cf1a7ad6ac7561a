//! Remembers the large files of fetched directories by their path, so that the next version of a
//! file can be fetched as a delta.
//!
//! The records are hints in memory. Each owner has its own, so no download reads another owner's
//! blob.

use std::collections::{BTreeMap, BTreeSet};

use hashlink::LruCache;
use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_types::blob::{BlobRef, Tree};
use parking_lot::Mutex;

use super::plan::SMALL_BYTES;
use crate::store::distinct_files;

/// Number of owners that are remembered, and the number of paths for each.
const OWNERS_MAX: usize = 64;
const PATHS_MAX: usize = 1_024;

/// What a download needs of a directory's listing.
#[derive(Default)]
pub(crate) struct Listed {
    pub(super) files: BTreeSet<BlobRef>,
    /// The largest files above [`SMALL_BYTES`], each after the hash of its path.
    pub(super) large: Vec<(Hash, BlobRef)>,
}

impl Listed {
    pub(crate) fn of(tree: &Tree) -> Self {
        let mut large: Vec<_> = tree
            .files()
            .filter(|(_, blob)| blob.size > SMALL_BYTES)
            .map(|(path, blob)| (Hash::of(path.as_bytes()), blob))
            .collect();
        large.sort_by_key(|(_, blob)| std::cmp::Reverse(blob.size));
        large.truncate(PATHS_MAX);
        large.shrink_to_fit();
        Self {
            files: distinct_files(tree),
            large,
        }
    }
}

/// The latest file at each path, by owner.
pub(super) struct Versions(Mutex<LruCache<NodeId, LruCache<Hash, BlobRef>>>);

impl Versions {
    pub(super) fn new() -> Self {
        Self(Mutex::new(LruCache::new(OWNERS_MAX)))
    }

    /// Maps each of `files` to the different file that its path had before, if there was one.
    pub(super) fn earlier(
        &self,
        owner: NodeId,
        files: &[(Hash, BlobRef)],
    ) -> BTreeMap<BlobRef, BlobRef> {
        let owners = self.0.lock();
        let Some(paths) = owners.peek(&owner) else {
            return BTreeMap::new();
        };
        files
            .iter()
            .filter_map(|(path, blob)| Some((*blob, *paths.peek(path)?)))
            .filter(|(blob, earlier)| blob != earlier)
            .collect()
    }

    /// Records the files of a directory that has been fetched completely.
    pub(super) fn record(&self, owner: NodeId, files: &[(Hash, BlobRef)]) {
        if files.is_empty() {
            return;
        }
        let mut owners = self.0.lock();
        let mut paths = owners
            .remove(&owner)
            .unwrap_or_else(|| LruCache::new(PATHS_MAX));
        for (path, blob) in files {
            paths.insert(*path, *blob);
        }
        owners.insert(owner, paths);
    }
}
