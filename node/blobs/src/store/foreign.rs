//! The space that other nodes' blobs use, such as the inputs of their jobs.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_types::blob::BlobRef;

use super::{BlobLease, Store};
use crate::error::BlobError;

/// How much of the quota another node's blobs use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ForeignUsage {
    /// The blobs that may be deleted.
    pub cached_bytes: u64,
    /// The blobs that jobs or replicas need.
    pub in_use_bytes: u64,
}

impl Store {
    pub(crate) fn foreign_usage(&self) -> BTreeMap<NodeId, ForeignUsage> {
        self.shared_trees.lock().remove_idle();
        let index = self.index.lock();
        let mut owners: BTreeMap<NodeId, ForeignUsage> = BTreeMap::new();
        for key @ (owner, _) in index.foreign() {
            let usage = owners.entry(*owner).or_default();
            let total_bytes = if index.is_leased(key) {
                &mut usage.in_use_bytes
            } else {
                &mut usage.cached_bytes
            };
            *total_bytes += index.counted_bytes(key);
        }
        owners
    }

    /// Returns how many bytes of another node's blob have arrived, including the files of a
    /// directory.
    pub(crate) fn received_bytes(&self, hash: Hash) -> u64 {
        let copies: Vec<_> = self
            .index
            .lock()
            .foreign()
            .filter(|key| key.1.hash == hash)
            .copied()
            .collect();

        let mut most_bytes = 0;
        for (owner, root) in copies {
            let bytes: u64 = self.peek_all(owner, &root).iter().map(present_bytes).sum();
            most_bytes = most_bytes.max(bytes);
        }
        most_bytes
    }

    /// Deletes the incomplete copies of another node's file or directory. Fails if one is leased.
    pub(crate) fn remove_incomplete(&self, blob: &BlobRef) -> Result<(), BlobError> {
        let copies: Vec<_> = self
            .index
            .lock()
            .foreign()
            .filter(|key| key.1 == *blob)
            .copied()
            .collect();
        for (owner, root) in copies {
            if self.missing_bytes(owner, &[root]) == 0 {
                continue;
            }
            // Remove the listing last, so that a retry can still find the files.
            let stored: Vec<BlobRef> = self
                .peek_all(owner, &root)
                .iter()
                .map(BlobLease::blob)
                .collect();
            for file in stored.iter().rev() {
                self.remove(owner, file)?;
            }
        }
        Ok(())
    }

    pub(crate) fn remove_foreign(&self, owner: NodeId) -> ForeignUsage {
        let keys: Vec<_> = self
            .index
            .lock()
            .foreign()
            .filter(|key| key.0 == owner)
            .copied()
            .collect();
        let mut usage = ForeignUsage::default();
        // Each removal takes the lock again, so that a long list does not hold up running jobs.
        for (_, blob) in keys {
            let bytes = self.index.lock().counted_bytes(&(owner, blob));
            let is_leased = self.remove(owner, &blob).is_err();
            let total_bytes = if is_leased {
                &mut usage.in_use_bytes
            } else {
                &mut usage.cached_bytes
            };
            *total_bytes += bytes;
        }
        usage
    }
}

/// Returns how many bytes of a file are on the disk.
fn present_bytes(lease: &BlobLease) -> u64 {
    if lease.is_complete() {
        return lease.blob().size;
    }
    lease.partial().map_or(0, |partial| partial.present_bytes())
}
