//! Downloads of directories: the listing first, and then the files that are missing.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::try_join;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::clock;
use mesh30k_types::blob::BlobRef;

use super::in_flight::READS_MAX;
use super::pack::{PACKS_MAX, into_packs};
use super::{Listed, Reuse, Transfer, check_failure_since};
use crate::blocking::on_pool;
use crate::error::BlobError;
use crate::store::{BLOCK_BYTES, BlobLease, LeasedTree, quota_bytes};
use crate::ticket::Ticket;
use crate::wire::Claim;

impl Transfer {
    /// Fetches a directory with its files, and shares their leases. Concurrent callers share the
    /// work and its failure.
    pub(crate) async fn fetch_shared_tree(
        &self,
        ticket: &Ticket,
        root: BlobRef,
        holders: &[NodeId],
    ) -> Result<Arc<LeasedTree>, BlobError> {
        let owner = ticket.owner;
        let called_us = clock::monotonic_us();
        let lease = self
            .fetch(ticket, None, root, holders, owner, Reuse::Nothing)
            .await?;

        let mut last_failure = lease.download().lock().await;
        if let Some(tree) = self.store.shared_tree(owner, &root) {
            return Ok(tree);
        }
        check_failure_since(&last_failure, called_us)?;

        let result = self.fetch_listed(ticket, &lease, holders).await;
        *last_failure = result
            .as_ref()
            .err()
            .map(|error| (clock::monotonic_us(), error.clone()));
        Ok(self.store.share_tree(lease.clone(), result?))
    }

    /// Returns the leases of the files that a directory lists.
    async fn fetch_listed(
        &self,
        ticket: &Ticket,
        root: &BlobLease,
        holders: &[NodeId],
    ) -> Result<Vec<BlobLease>, BlobError> {
        let store = Arc::clone(&self.store);
        let listed = root.clone();
        let read = move || store.listing(&listed).map(|tree| Listed::of(&tree));

        // A listing of one block has just been written or checked, so it is in the page cache.
        let files = if root.blob().size <= BLOCK_BYTES {
            read()?
        } else {
            on_pool(read).await?
        };

        let mut leases = self
            .fetch_files(ticket, root.clone(), files, holders, ticket.owner)
            .await?;
        Ok(leases.split_off(1))
    }

    /// Fetches the files of a directory concurrently. Returns the leases of the directory and its
    /// files.
    pub(crate) async fn fetch_files(
        &self,
        ticket: &Ticket,
        root: BlobLease,
        Listed { files, large }: Listed,
        holders: &[NodeId],
        wanted_by: NodeId,
    ) -> Result<Vec<BlobLease>, BlobError> {
        let store = Arc::clone(&self.store);
        let owner = ticket.owner;
        let directory = Claim {
            ticket: ticket.clone(),
            tree: None,
            blob: root.blob(),
        };

        // Checking many files would block the async thread.
        let (stored, missing) = if files.len() > READS_MAX {
            on_pool(move || Ok(store.get_some(owner, files))).await?
        } else {
            store.get_some_if_verified(owner, files)
        };
        self.store.check_disk_for(owner, &missing)?;

        let (small, others): (Vec<_>, Vec<_>) = missing
            .into_iter()
            .partition(|blob| (1..=BLOCK_BYTES).contains(&blob.size));
        let packs = stream::iter(into_packs(small))
            .map(|pack| self.fetch_pack(&directory, pack, holders, wanted_by))
            .buffer_unordered(PACKS_MAX)
            .try_concat();

        let earlier = self.versions.earlier(owner, &large);
        let singles = stream::iter(others)
            .map(|blob| {
                let reuse = earlier
                    .get(&blob)
                    .map_or(Reuse::Nothing, |it| Reuse::EarlierVersion(*it));
                self.fetch(
                    ticket,
                    Some(directory.blob),
                    blob,
                    holders,
                    wanted_by,
                    reuse,
                )
            })
            .buffer_unordered(READS_MAX)
            .try_collect::<Vec<_>>();

        let (packed, singles) = try_join(packs, singles).await?;
        self.versions.record(owner, &large);
        Ok([root]
            .into_iter()
            .chain(stored)
            .chain(packed)
            .chain(singles)
            .collect())
    }

    /// Fetches a file, or a directory with its files, unless it needs more than `limit_bytes` of
    /// the quota.
    pub(crate) async fn fetch_all(
        &self,
        ticket: &Ticket,
        blob: BlobRef,
        holders: &[NodeId],
        limit_bytes: u64,
    ) -> Result<Vec<BlobLease>, BlobError> {
        self.fetch_whole(ticket, blob, holders, limit_bytes, ticket.owner)
            .await
    }

    /// Like [`Self::fetch_all`], for a blob that this node's user has asked for. It may use the
    /// whole quota.
    ///
    /// It is still stored for the ticket's owner, so that a directory cannot name this node's
    /// private blobs.
    pub(crate) async fn fetch_for_user(
        &self,
        ticket: &Ticket,
        blob: BlobRef,
        holders: &[NodeId],
    ) -> Result<Vec<BlobLease>, BlobError> {
        self.fetch_whole(
            ticket,
            blob,
            holders,
            self.store.capacity.quota_bytes,
            self.store.me,
        )
        .await
    }

    async fn fetch_whole(
        &self,
        ticket: &Ticket,
        blob: BlobRef,
        holders: &[NodeId],
        limit_bytes: u64,
        wanted_by: NodeId,
    ) -> Result<Vec<BlobLease>, BlobError> {
        check_fit(blob, &BTreeSet::new(), limit_bytes)?;
        let root = self
            .fetch(ticket, None, blob, holders, wanted_by, Reuse::Nothing)
            .await?;
        if !ticket.covers_files_of(&blob.hash) {
            return Ok(vec![root]);
        }

        let listed = root.clone();
        let listing = self.on_disk(move |store| store.listing(&listed).map(|it| Listed::of(&it)));
        let files = match listing.await {
            // The blob is a plain file.
            Err(BlobError::Tree(_)) => Listed::default(),
            files => files?,
        };
        check_fit(blob, &files.files, limit_bytes)?;
        self.fetch_files(ticket, root, files, holders, wanted_by)
            .await
    }
}

/// Fails if a blob and the files that it lists take more than `limit_bytes` of the quota.
fn check_fit(root: BlobRef, files: &BTreeSet<BlobRef>, limit_bytes: u64) -> Result<(), BlobError> {
    let bytes = files.iter().fold(quota_bytes(root.size), |sum, file| {
        sum.saturating_add(quota_bytes(file.size))
    });
    if bytes > limit_bytes {
        return Err(BlobError::Full { bytes, limit_bytes });
    }
    Ok(())
}
