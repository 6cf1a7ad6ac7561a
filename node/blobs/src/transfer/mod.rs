//! Downloads from other nodes.
//!
//! `plan` decides which range to request from which holder, without I/O. `download` connects it to
//! the network and the store, within the memory limits of `in_flight`.

mod ask_error;
mod download;
mod in_flight;
mod local_copy;
mod plan;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use mesh30k_ledger::types::NodeId;
use mesh30k_p2p::Control;
use mesh30k_runtime::budget::KeyedBudget;
use mesh30k_runtime::clock;
use mesh30k_runtime::request::{CallOptions, Request, call_with};
use mesh30k_runtime::roster::SharedRoster;
use mesh30k_types::blob::BlobRef;
use tokio::sync::Semaphore;

use self::ask_error::AskError;
use self::download::Download;
use self::in_flight::{InFlight, READS_MAX};
pub use self::local_copy::LocalCopy;
pub(crate) use self::plan::HOLDERS_MAX;
use crate::blocking::on_pool;
use crate::error::BlobError;
use crate::store::{BLOCK_BYTES, BlobLease, LeasedTree, Store, distinct_files, quota_bytes};
use crate::ticket::Ticket;
use crate::wire::{BlobRequest, Claim};

/// Maximum number of threads that write downloads.
const WRITERS_MAX: usize = 4;
/// Maximum number of concurrent downloads of one owner's blobs. Each holds up to two open files and
/// polls a timer.
pub(crate) const DOWNLOADS_MAX: u32 = 256;

/// The downloading side of the blob lane.
pub(crate) struct Transfer {
    pub(crate) store: Arc<Store>,
    pub(crate) control: Control,
    pub(crate) roster: SharedRoster,
    pub(crate) stall_timeout: Duration,
    in_flight: InFlight,
    writers: Semaphore,
    downloads: KeyedBudget<NodeId>,
}

impl Transfer {
    pub(crate) fn new(
        store: Arc<Store>,
        control: Control,
        roster: SharedRoster,
        stall_timeout: Duration,
    ) -> Self {
        let writers = Semaphore::new(WRITERS_MAX);
        let downloads = KeyedBudget::without_total(DOWNLOADS_MAX as usize);
        Self {
            store,
            control,
            roster,
            stall_timeout,
            in_flight: InFlight::new(),
            writers,
            downloads,
        }
    }

    /// Sends one request on the main connection.
    pub(crate) async fn ask<R: Request<BlobRequest>>(
        &self,
        node: NodeId,
        request: R,
    ) -> Result<R::Answer, AskError> {
        self.ask_with(node, request, CallOptions::default()).await
    }

    async fn ask_with<R: Request<BlobRequest>>(
        &self,
        node: NodeId,
        request: R,
        options: CallOptions<'_>,
    ) -> Result<R::Answer, AskError> {
        let peer = self
            .roster
            .load()
            .peer_of(node)
            .ok_or(AskError::Unregistered)?;
        Ok(call_with(&self.control, peer, request, options).await?)
    }

    /// Returns a lease on a blob, and downloads it first if necessary. `tree` is as in [`Claim`],
    /// and `wanted_by` as in [`Store::admit_download`].
    pub(crate) async fn fetch(
        &self,
        ticket: &Ticket,
        tree: Option<BlobRef>,
        blob: BlobRef,
        holders: &[NodeId],
        wanted_by: NodeId,
    ) -> Result<BlobLease, BlobError> {
        let owner = ticket.owner;
        if let Some(lease) = self.store.get_if_verified(owner, &blob) {
            return Ok(lease);
        }

        let called_us = clock::monotonic_us();

        // A complete copy that is not verified yet must be hashed, which blocks.
        if self
            .store
            .peek(owner, &blob)
            .is_some_and(|lease| lease.is_complete())
        {
            let store = Arc::clone(&self.store);
            if let Some(lease) = on_pool(move || Ok(store.get(owner, &blob))).await? {
                return Ok(lease);
            }
        }

        if blob == BlobRef::of(&[]) {
            return self.on_disk(move |store| store.put(owner, &[])).await;
        }
        if blob.size == 0
            || holders
                .iter()
                .chain([&owner])
                .all(|node| *node == self.store.me)
        {
            return Err(BlobError::Missing(blob.hash));
        }

        let _download_permit = self.downloads.of(owner).acquire(1).await;
        // Boxing keeps this future small, which matters when many callers wait for a permit.
        Box::pin(self.download_once(
            Claim {
                ticket: ticket.clone(),
                tree,
                blob,
            },
            holders,
            wanted_by,
            called_us,
        ))
        .await
    }

    /// Downloads a blob, deduplicating concurrent calls. Other callers wait and share the result,
    /// or take over if the first one is cancelled.
    async fn download_once(
        &self,
        claim: Claim,
        holders: &[NodeId],
        wanted_by: NodeId,
        called_us: u64,
    ) -> Result<BlobLease, BlobError> {
        let owner = claim.ticket.owner;
        let blob = claim.blob;
        // This does no content I/O, so running it inline is faster than using the blocking pool.
        let lease = self.store.admit_download(owner, blob, wanted_by)?;

        let mut last_failure = lease.download().lock().await;
        if lease.is_complete() {
            return Ok(lease.renewed());
        }
        if let Some((_, error)) = last_failure
            .as_ref()
            .filter(|(failed_us, _)| *failed_us >= called_us)
        {
            return Err(error.clone());
        }

        let result = self.download(&lease, &claim, holders, wanted_by).await;
        *last_failure = result
            .as_ref()
            .err()
            .map(|error| (clock::monotonic_us(), error.clone()));
        result
    }

    async fn download(
        &self,
        lease: &BlobLease,
        claim: &Claim,
        holders: &[NodeId],
        wanted_by: NodeId,
    ) -> Result<BlobLease, BlobError> {
        let download = Download {
            transfer: self,
            claim,
            lease,
            partial: None,
            wanted_by,
        };
        if claim.blob.size <= BLOCK_BYTES {
            return download.run(holders).await.map(|()| lease.renewed());
        }
        let begun = lease.clone();
        let finished = lease.clone();
        let partial = self.on_disk(move |_| Store::begin(&begun)).await?;
        Download {
            partial: Some(&partial),
            ..download
        }
        .run(holders)
        .await?;
        self.on_disk(move |store| store.finish(&finished)).await
    }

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
        let lease = self.fetch(ticket, None, root, holders, owner).await?;

        let mut last_failure = lease.download().lock().await;
        if let Some(tree) = self.store.shared_tree(owner, &root) {
            return Ok(tree);
        }
        if let Some((_, error)) = last_failure
            .as_ref()
            .filter(|(failed_us, _)| *failed_us >= called_us)
        {
            return Err(error.clone());
        }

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
        let read = move || store.listing(&listed).map(|tree| distinct_files(&tree));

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
        files: BTreeSet<BlobRef>,
        holders: &[NodeId],
        wanted_by: NodeId,
    ) -> Result<Vec<BlobLease>, BlobError> {
        let store = Arc::clone(&self.store);
        let owner = ticket.owner;
        let tree = Some(root.blob());
        let mut leases = vec![root];
        let mut missing = Vec::new();

        // `fetch` also checks for a local copy, but doing that for many files would block the async
        // thread.
        if files.len() > READS_MAX {
            let checked = on_pool(move || {
                for file in files {
                    match store.get(owner, &file) {
                        Some(lease) => leases.push(lease),
                        None => missing.push(file),
                    }
                }
                Ok((leases, missing))
            });
            (leases, missing) = checked.await?;
        } else {
            missing.extend(files);
        }

        self.store.check_disk_for(owner, &missing)?;
        let fetches =
            stream::iter(missing).map(|blob| self.fetch(ticket, tree, blob, holders, wanted_by));
        leases.extend(
            fetches
                .buffer_unordered(READS_MAX)
                .try_collect::<Vec<_>>()
                .await?,
        );
        Ok(leases)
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
        let root = self.fetch(ticket, None, blob, holders, wanted_by).await?;
        if !ticket.covers_files_of(&blob.hash) {
            return Ok(vec![root]);
        }

        let listed = root.clone();
        let files = self
            .on_disk(move |store| store.files(&listed))
            .await?
            .unwrap_or_default();
        check_fit(blob, &files, limit_bytes)?;
        self.fetch_files(ticket, root, files, holders, wanted_by)
            .await
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> Result<T, BlobError> + Send + 'static,
    ) -> Result<T, BlobError> {
        let _writer_permit = self.writers.acquire().await;
        let store = Arc::clone(&self.store);
        on_pool(move || work(&store)).await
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
