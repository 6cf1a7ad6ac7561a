//! Directories: a blob that lists files, and those files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Read as _;
use std::sync::Arc;

use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::clock;
use mesh30k_types::blob::{BlobRef, TREE_BYTES_MAX, TREE_MAGIC, Tree, TreeError};

use super::{BlobLease, LeasedTree, Store};
use crate::error::BlobError;

/// Protects blobs from eviction until the last clone is dropped. It gives no access to the blobs,
/// because they have not been verified.
#[derive(Clone, Debug)]
pub struct Protection {
    leases: Arc<[BlobLease]>,
}

/// One lease for each of one owner's blobs. Many directories can name the same files.
#[derive(Debug, Default)]
pub struct DistinctLeases(BTreeMap<BlobRef, BlobLease>);

impl DistinctLeases {
    /// Returns the leases, ordered by hash.
    pub fn into_vec(self) -> Vec<BlobLease> {
        self.0.into_values().collect()
    }
}

impl Extend<BlobLease> for DistinctLeases {
    fn extend<I: IntoIterator<Item = BlobLease>>(&mut self, leases: I) {
        self.0
            .extend(leases.into_iter().map(|lease| (lease.blob(), lease)));
    }
}

impl FromIterator<BlobLease> for DistinctLeases {
    fn from_iter<I: IntoIterator<Item = BlobLease>>(leases: I) -> Self {
        // Collecting into a map would first buffer all duplicates.
        let mut distinct = Self::default();
        distinct.extend(leases);
        distinct
    }
}

/// Returns the files of a directory, with identical files listed once.
pub(crate) fn distinct_files(tree: &Tree) -> BTreeSet<BlobRef> {
    tree.files().map(|(_, blob)| blob).collect()
}

fn split_missing(
    blobs: impl IntoIterator<Item = BlobRef>,
    get: impl Fn(&BlobRef) -> Option<BlobLease>,
) -> (Vec<BlobLease>, Vec<BlobRef>) {
    let mut leases = Vec::new();
    let mut missing = Vec::new();
    for blob in blobs {
        match get(&blob) {
            Some(lease) => leases.push(lease),
            None => missing.push(blob),
        }
    }
    (leases, missing)
}

impl Store {
    /// Decodes a complete blob as a directory listing. Reads only the first bytes of any other
    /// file.
    pub(crate) fn listing(&self, root: &BlobLease) -> Result<Tree, BlobError> {
        let mut magic = [0; TREE_MAGIC.len()];
        if !(magic.len() as u64..=TREE_BYTES_MAX as u64).contains(&root.blob().size) {
            return Err(TreeError::Malformed.into());
        }
        File::open(root.path())?.read_exact(&mut magic)?;
        if magic != TREE_MAGIC {
            return Err(TreeError::Malformed.into());
        }
        let bytes = fs::read(root.path())?;
        if BlobRef::of(&bytes) != root.blob() {
            self.verify(root);
            return Err(BlobError::Missing(root.blob().hash));
        }
        Ok(Tree::from_bytes(&bytes)?)
    }

    /// Returns the files of a complete blob, or `None` if it is not a directory.
    pub(crate) fn files(&self, root: &BlobLease) -> Result<Option<BTreeSet<BlobRef>>, BlobError> {
        match self.listing(root) {
            Ok(tree) => Ok(Some(distinct_files(&tree))),
            Err(BlobError::Tree(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the leases of a directory whose files were checked recently. Does not block.
    pub(crate) fn shared_tree(&self, owner: NodeId, root: &BlobRef) -> Option<Arc<LeasedTree>> {
        self.shared_trees
            .lock()
            .get(clock::monotonic().0, owner, root)
    }

    /// Offers the leases of a directory and of all its files to [`Self::shared_tree`].
    pub(crate) fn share_tree(&self, root: BlobLease, files: Vec<BlobLease>) -> Arc<LeasedTree> {
        let tree = LeasedTree::new(root, files);
        self.shared_trees.lock().insert(clock::monotonic().0, tree)
    }

    /// Leases all of `blobs`, or fails with the first one that is missing.
    pub(crate) fn get_all(
        &self,
        owner: NodeId,
        blobs: impl IntoIterator<Item = BlobRef>,
    ) -> Result<Vec<BlobLease>, BlobError> {
        blobs
            .into_iter()
            .map(|blob| self.get(owner, &blob).ok_or(BlobError::Missing(blob.hash)))
            .collect()
    }

    /// Leases those of `blobs` that are complete and intact. Also returns the others.
    pub(crate) fn get_some(
        &self,
        owner: NodeId,
        blobs: impl IntoIterator<Item = BlobRef>,
    ) -> (Vec<BlobLease>, Vec<BlobRef>) {
        split_missing(blobs, |blob| self.get(owner, blob))
    }

    /// Like [`Self::get_some`], but a blob that would have to be hashed counts as missing. Does not
    /// block.
    pub(crate) fn get_some_if_verified(
        &self,
        owner: NodeId,
        blobs: impl IntoIterator<Item = BlobRef>,
    ) -> (Vec<BlobLease>, Vec<BlobRef>) {
        split_missing(blobs, |blob| self.get_if_verified(owner, blob))
    }

    /// Leases a blob and, if it is a directory, all its files. Fails if any of them is missing or
    /// damaged.
    pub(crate) fn get_whole(
        &self,
        owner: NodeId,
        blob: BlobRef,
    ) -> Result<Vec<BlobLease>, BlobError> {
        let root = self
            .get(owner, &blob)
            .ok_or(BlobError::Missing(blob.hash))?;
        self.get_all(
            owner,
            std::iter::once(blob).chain(self.files(&root)?.unwrap_or_default()),
        )
    }

    /// Like [`Self::get_whole`] for one of this node's blobs, but the caller says whether it is a
    /// directory.
    pub(crate) fn get_declared(
        &self,
        blob: BlobRef,
        is_directory: bool,
    ) -> Result<Vec<BlobLease>, BlobError> {
        let root = self
            .get(self.me, &blob)
            .ok_or(BlobError::Missing(blob.hash))?;
        let files = if is_directory {
            distinct_files(&self.listing(&root)?)
        } else {
            BTreeSet::new()
        };
        self.get_all(self.me, std::iter::once(blob).chain(files))
    }

    /// Leases a blob and, if it is a directory, those of its files that exist. Does not verify
    /// them.
    pub(crate) fn peek_all(&self, owner: NodeId, root: &BlobRef) -> Vec<BlobLease> {
        let Some(root) = self.peek(owner, root) else {
            return Vec::new();
        };
        if !root.is_complete() {
            return vec![root];
        }
        let files = self
            .ok_or_log(self.files(&root))
            .flatten()
            .unwrap_or_default();
        std::iter::once(root)
            .chain(files.iter().filter_map(|file| self.peek(owner, file)))
            .collect()
    }

    /// Protects those of this node's files and directories that exist. Reads only the listings.
    pub(crate) fn protect(&self, files: &[BlobRef], directories: &[BlobRef]) -> Protection {
        let files = files.iter().filter_map(|file| self.peek(self.me, file));
        let roots: BTreeSet<&BlobRef> = directories.iter().collect();
        let contents = roots
            .into_iter()
            .flat_map(|root| self.peek_all(self.me, root));
        Protection {
            leases: files
                .chain(contents)
                .collect::<DistinctLeases>()
                .into_vec()
                .into(),
        }
    }

    /// Makes those of this node's files and directories that exist the last to be evicted.
    pub(crate) fn keep(&self, files: &[BlobRef], directories: &[BlobRef], for_ms: u64) {
        let until_ms = clock::monotonic().0.saturating_add(for_ms);
        let protection = self.protect(files, directories);
        let mut index = self.index.lock();
        for lease in protection.leases.iter() {
            index.keep(&(self.me, lease.blob()), until_ms);
        }
    }

    /// Deletes a blob and, if it is a directory, those of its files that are not leased.
    pub(crate) fn remove_all(&self, owner: NodeId, root: &BlobRef) -> Result<(), BlobError> {
        let files: Vec<BlobRef> = self
            .peek_all(owner, root)
            .iter()
            .skip(1)
            .map(BlobLease::blob)
            .collect();
        self.remove(owner, root)?;
        for file in &files {
            let _ = self.remove(owner, file);
        }
        Ok(())
    }

    /// Returns the total size of the blobs, and of the files in those directories, that are not
    /// complete.
    ///
    /// A peer chooses `blobs`, so this reads at most [`TREE_BYTES_MAX`] of listings, and ignores
    /// the files of the rest.
    pub(crate) fn missing_bytes(&self, owner: NodeId, blobs: &[BlobRef]) -> u64 {
        let complete = |blob: &BlobRef| self.peek(owner, blob).filter(BlobLease::is_complete);
        let mut all: BTreeSet<BlobRef> = blobs
            .iter()
            .copied()
            .filter(|blob| self.shared_tree(owner, blob).is_none())
            .collect();
        let roots: Vec<BlobLease> = all.iter().filter_map(complete).collect();

        let mut budget_bytes = TREE_BYTES_MAX as u64;
        for root in roots {
            let Some(left_bytes) = budget_bytes.checked_sub(root.blob().size) else {
                continue;
            };
            budget_bytes = left_bytes;
            if let Some(files) = self.ok_or_log(self.files(&root)).flatten() {
                all.extend(files);
            }
        }

        all.iter()
            .filter(|blob| complete(blob).is_none())
            .fold(0, |sum, blob| sum.saturating_add(blob.size))
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_runtime::telemetry::Metrics;
    use mesh30k_types::blob::TreeEntry;

    use super::*;
    use crate::store::Capacity;

    #[test]
    fn file_in_many_directories_is_leased_once() {
        let dir = tempfile::tempdir().unwrap();
        let capacity = Capacity {
            quota_bytes: 1 << 30,
            is_quota_soft: false,
            disk_reserve_bytes: 0,
        };
        let store = Store::open(
            dir.path(),
            NodeId(1),
            capacity,
            Metrics::new().unwrap().blobs,
        )
        .unwrap();
        let file = store.put(NodeId(1), b"shared").unwrap().blob();
        let roots = ["a", "b", "c"].map(|name| {
            let listing =
                Tree::new(BTreeMap::from([(name.to_owned(), TreeEntry::File(file))])).unwrap();
            store.put(NodeId(1), &listing.to_bytes()).unwrap().blob()
        });
        assert_eq!(store.protect(&[file], &roots).leases.len(), roots.len() + 1);
    }
}
