//! Memory budgets for the directory listings of mounts.
//!
//! A job refers to a large listing by its hash, so a few small requests could fill the node's
//! memory. Work that exceeds a budget waits.

use std::collections::BTreeSet;
use std::sync::Arc;

use mesh30k_blobs::{BlobError, Blobs, LeasedTree};
use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::budget::{BudgetPermit, KeyedBudget};
use mesh30k_tasks_core::spec::PartSpec;
use mesh30k_types::blob::{BlobRef, TREE_BYTES_MAX};
use mesh30k_types::failure::Failure;
use mesh30k_types::job::Mount;

use crate::services::blocking;

/// Maximum size of one requester's listings in one budget.
const REQUESTER_BYTES_MAX: u32 = 64 << 20;
/// Maximum size of all requesters' listings in one budget.
const TOTAL_BYTES_MAX: usize = 256 << 20;
/// A run with smaller listings never waits, because the limit on the number of runs bounds them.
const SMALL_BYTES: u64 = 256 << 10;
/// Maximum size of a task's distinct listings. Its submission looks up every file in them.
const TASK_BYTES_MAX: u64 = 256 << 20;

/// One budget for each kind of work, so that two kinds cannot deadlock by waiting for each other.
#[derive(Default)]
pub(super) struct Listings {
    /// Runs that may still have to wait for cores.
    pub(super) queued: ListingBudget,
    /// Runs whose reservation holds cores.
    pub(super) reserved: ListingBudget,
    /// Checks of receipts, which long jobs must not delay.
    pub(super) checks: ListingBudget,
    /// Listings that are read only to lease their files, or to edit them.
    pub(super) reads: ListingBudget,
    /// Listings that are read for a whole task, which must not delay the parts of other tasks.
    pub(super) tasks: ListingBudget,
    tree_locks: TreeLocks,
}

/// One lock per directory. Of the parts that start together, only the first leases a large
/// directory, and the others share its leases.
struct TreeLocks(KeyedBudget<(NodeId, BlobRef)>);

impl Default for TreeLocks {
    fn default() -> Self {
        Self(KeyedBudget::without_total(1))
    }
}

impl Listings {
    /// Leases a stored directory, or shares the leases that another part has taken.
    pub(super) async fn share_tree(
        &self,
        blobs: &Blobs,
        owner: NodeId,
        root: BlobRef,
    ) -> Result<Arc<LeasedTree>, BlobError> {
        let _lock = self.tree_locks.0.of((owner, root)).acquire(1).await;
        if let Some(tree) = blobs.shared_tree(owner, &root) {
            return Ok(tree);
        }
        let blobs = blobs.clone();
        self.reads
            .read(owner, root.size, move || blobs.share_tree(owner, &root))
            .await
    }
}

/// Limits the listings in memory, for each requester and in total.
pub(super) struct ListingBudget(KeyedBudget<NodeId>);

impl Default for ListingBudget {
    fn default() -> Self {
        Self(KeyedBudget::new(
            REQUESTER_BYTES_MAX as usize,
            TOTAL_BYTES_MAX,
        ))
    }
}

impl ListingBudget {
    /// Waits until the listings of `mounts` fit. Small ones need no permit.
    pub(super) async fn acquire(
        &self,
        requester: NodeId,
        mounts: &[Mount],
    ) -> Option<BudgetPermit> {
        self.acquire_bytes(requester, listing_bytes(mounts)).await
    }

    /// Runs blocking `work` once listings of `bytes` fit. They count until it ends, even if the
    /// caller has gone.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        requester: NodeId,
        bytes: u64,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let permit = self.acquire_bytes(requester, bytes).await;
        blocking(move || {
            let _permit = permit;
            work()
        })
        .await
    }

    async fn acquire_bytes(&self, requester: NodeId, bytes: u64) -> Option<BudgetPermit> {
        let bytes = bytes.min(u64::from(REQUESTER_BYTES_MAX));
        if bytes <= SMALL_BYTES {
            return None;
        }
        Some(self.0.of(requester).acquire(bytes as usize).await)
    }
}

fn listing_bytes(mounts: &[Mount]) -> u64 {
    mounts
        .iter()
        .fold(0, |sum: u64, mount| sum.saturating_add(mount.tree.size))
}

/// Limits the memory that the listings of another node's or another user's job take.
pub(super) fn check_listings(mounts: &[Mount]) -> Result<(), Failure> {
    check_bytes(listing_bytes(mounts))
}

/// Applies [`check_listings`] to each part of a task, and limits their total. `shared` are the
/// mounts of its program.
pub(crate) fn check_task_listings(shared: &[Mount], parts: &[PartSpec]) -> Result<(), Failure> {
    let part_bytes = parts
        .iter()
        .map(|part| listing_bytes(&part.mounts))
        .max()
        .unwrap_or(0);
    check_bytes(listing_bytes(shared).saturating_add(part_bytes))?;

    let mounts = parts.iter().flat_map(|part| &part.mounts).chain(shared);
    let trees: BTreeSet<_> = mounts.map(|mount| mount.tree).collect();
    let bytes = trees
        .iter()
        .fold(0, |sum: u64, tree| sum.saturating_add(tree.size));
    if bytes > TASK_BYTES_MAX {
        return Err(Failure::declined(format!(
            "the listings of all parts have {bytes} bytes, but the limit is {TASK_BYTES_MAX}; \
             split the task"
        )));
    }
    Ok(())
}

fn check_bytes(bytes: u64) -> Result<(), Failure> {
    if bytes > TREE_BYTES_MAX as u64 {
        return Err(Failure::declined(format!(
            "the listings of the mounts have {bytes} bytes, but the limit is {TREE_BYTES_MAX}; \
             mount fewer files"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn mounts(size: u64) -> Vec<Mount> {
        vec![Mount {
            path: "/".to_owned(),
            tree: BlobRef {
                size,
                ..BlobRef::of(b"")
            },
        }]
    }

    #[test]
    fn many_requesters_share_one_total() {
        let budget = ListingBudget::default();
        let acquire = |peer, size| budget.acquire(NodeId(peer), &mounts(size)).now_or_never();
        let mut held: Vec<_> = (0..16)
            .map(|peer| acquire(peer, 16 << 20).unwrap())
            .collect();
        assert!(acquire(16, 1 << 20).is_none());
        assert!(acquire(16, SMALL_BYTES).is_some());
        held.truncate(15);
        assert!(acquire(16, 16 << 20).is_some());
    }

    #[tokio::test]
    async fn abandoned_read_counts_until_it_ends() {
        let budget = ListingBudget::default();
        let (finish, finished) = std::sync::mpsc::sync_channel::<()>(1);
        assert!(
            budget
                .read(NodeId(1), u64::MAX, move || finished.recv())
                .now_or_never()
                .is_none()
        );
        assert!(
            budget
                .acquire(NodeId(1), &mounts(1 << 20))
                .now_or_never()
                .is_none()
        );
        drop(finish);
        assert!(budget.read(NodeId(1), u64::MAX, || true).await);
    }

    #[test]
    fn distinct_listings_of_all_parts_have_a_limit() {
        let part = |size| PartSpec {
            name: String::new(),
            stdin: BlobRef::of(b""),
            args: Vec::new(),
            mounts: mounts(size),
            values: Vec::new(),
        };
        let same = vec![part(1 << 20); 300];
        assert!(check_task_listings(&[], &same).is_ok());
        let distinct: Vec<_> = (0..300).map(|index| part((1 << 20) + index)).collect();
        assert!(check_task_listings(&[], &distinct).is_err());
    }

    #[test]
    fn shared_and_own_listings_of_a_part_count_together() {
        let part = |size| PartSpec {
            name: String::new(),
            stdin: BlobRef::of(b""),
            args: Vec::new(),
            mounts: mounts(size),
            values: Vec::new(),
        };
        let shared = mounts(15 << 20);
        assert!(check_task_listings(&shared, &[part(1 << 20), part(1 << 20)]).is_ok());
        assert!(check_task_listings(&shared, &[part(0), part(2 << 20)]).is_err());
    }
}
