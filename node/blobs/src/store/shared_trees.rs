//! A cache of leased directories, so that the parts of a task do not each lease and check all files
//! of a mount.

use std::sync::Arc;

use hashlink::LruCache;
use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_types::blob::BlobRef;

use super::lease::BlobLease;

/// A directory is shared for this long after its files were checked. The next user checks them
/// again.
const SHARED_MS: u64 = 30_000;
/// Limits of the cache: the number of directories, and their total number of files. The latest one
/// always fits.
const TREES_MAX: usize = 64;
const FILES_MAX: usize = 500_000;

/// The leases of a directory's listing and of its distinct files. It does not hold the names of the
/// files.
#[derive(Debug)]
pub struct LeasedTree {
    root: BlobLease,
    /// Ordered by hash.
    files: Vec<BlobLease>,
}

/// The recently leased directories, by owner and listing, each with the time at which it expires.
pub(super) struct SharedTrees(LruCache<(NodeId, Hash), (u64, Arc<LeasedTree>)>);

impl LeasedTree {
    pub(crate) fn new(root: BlobLease, mut files: Vec<BlobLease>) -> Self {
        files.sort_unstable_by_key(BlobLease::blob);
        Self { root, files }
    }

    /// Returns the lease of the listing.
    pub const fn root(&self) -> &BlobLease {
        &self.root
    }

    /// Returns the leases of the listing and the files, in that order.
    pub fn leases(&self) -> impl Iterator<Item = &BlobLease> {
        std::iter::once(&self.root).chain(&self.files)
    }

    /// Returns the lease of the listing or the file with this hash.
    pub fn find(&self, hash: &Hash) -> Option<&BlobLease> {
        if self.root.blob().hash == *hash {
            return Some(&self.root);
        }
        self.files.get(
            self.files
                .binary_search_by_key(hash, |lease| lease.blob().hash)
                .ok()?,
        )
    }
}

impl SharedTrees {
    pub(super) fn new() -> Self {
        Self(LruCache::new(TREES_MAX))
    }

    pub(super) fn get(
        &mut self,
        now_ms: u64,
        owner: NodeId,
        root: &BlobRef,
    ) -> Option<Arc<LeasedTree>> {
        let (expires_ms, tree) = self.0.get(&(owner, root.hash))?;
        (now_ms < *expires_ms && tree.root.blob() == *root).then(|| Arc::clone(tree))
    }

    pub(super) fn insert(&mut self, now_ms: u64, tree: LeasedTree) -> Arc<LeasedTree> {
        let tree = Arc::new(tree);
        self.0.insert(
            (tree.root.owner(), tree.root.blob().hash),
            (now_ms + SHARED_MS, Arc::clone(&tree)),
        );
        while self.0.len() > 1
            && self
                .0
                .iter()
                .map(|(_, (_, tree))| tree.files.len())
                .sum::<usize>()
                > FILES_MAX
        {
            self.0.remove_lru();
        }
        tree
    }

    pub(super) fn remove_expired(&mut self, now_ms: u64) {
        self.0.retain(|_, (expires_ms, _)| now_ms < *expires_ms);
    }

    /// Drops the directories that nothing uses, so that their files may be evicted. Returns whether
    /// there were any.
    pub(super) fn remove_idle(&mut self) -> bool {
        let before = self.0.len();
        self.0.retain(|_, (_, tree)| Arc::strong_count(tree) > 1);
        self.0.len() < before
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}
