//! Downloads from other nodes.
//!
//! `plan` decides which range to request from which holder, without I/O. `download` connects it to
//! the network and the store, within the memory limits of `in_flight`.
//!
//! Two things shorten a download. `local_copy` first takes the blocks that local files have, such as
//! the earlier file at the same path, which `versions` remembers. `pack` requests many small files
//! of a directory at once.

mod ask_error;
mod download;
mod in_flight;
mod local_copy;
mod pack;
mod plan;
mod trees;
mod versions;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mesh30k_ledger::types::NodeId;
use mesh30k_p2p::{Control, PeerId};
use mesh30k_runtime::budget::KeyedBudget;
use mesh30k_runtime::clock;
use mesh30k_runtime::request::{CallOptions, Request, call_decoding, call_with};
use mesh30k_runtime::roster::SharedRoster;
use mesh30k_types::blob::BlobRef;
use tokio::sync::Semaphore;

use self::ask_error::AskError;
use self::download::{Download, Target};
use self::in_flight::{Grant, InFlight};
pub use self::local_copy::LocalCopy;
pub(crate) use self::local_copy::Reuse;
pub(crate) use self::plan::HOLDERS_MAX;
pub(crate) use self::versions::Listed;
use self::versions::Versions;
use crate::blocking::on_pool;
use crate::error::BlobError;
use crate::read_answer;
use crate::store::{BLOCK_BYTES, BlobLease, Store};
use crate::ticket::Ticket;
use crate::wire::{BlobRequest, Claim, Read};

/// Maximum number of threads that write downloads.
const WRITERS_MAX: usize = 4;
/// Maximum number of concurrent downloads of one owner's blobs. Each holds up to two open files and
/// its local copies, and polls a timer.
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
    versions: Versions,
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
            versions: Versions::new(),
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
        Ok(call_with(&self.control, self.peer(node)?, request, options).await?)
    }

    /// Like [`Self::ask_with`], but does not copy the content of the answer.
    async fn ask_range(
        &self,
        node: NodeId,
        request: Read,
        options: CallOptions<'_>,
    ) -> Result<Option<(u64, Option<Bytes>)>, AskError> {
        let peer = self.peer(node)?;
        Ok(call_decoding(&self.control, peer, request, options, read_answer::decode).await?)
    }

    fn peer(&self, node: NodeId) -> Result<PeerId, AskError> {
        self.roster
            .load()
            .peer_of(node)
            .ok_or(AskError::Unregistered)
    }

    /// Returns the options of one read of a download, and shrinks `grant` to its size.
    fn read_options(
        &self,
        grant: &mut Grant,
        node: NodeId,
        download_bytes: u64,
        read_bytes: u64,
    ) -> CallOptions<'static> {
        let lane = self
            .in_flight
            .assign(grant, node, download_bytes, read_bytes);
        CallOptions {
            lane: Some(lane),
            service_time: Some(self.stall_timeout),
            framing: None,
        }
    }

    fn has_other_holder(&self, owner: NodeId, holders: &[NodeId]) -> bool {
        holders
            .iter()
            .chain([&owner])
            .any(|node| *node != self.store.me)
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
        reuse: Reuse,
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
        if blob.size == 0 || !self.has_other_holder(owner, holders) {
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
            reuse,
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
        reuse: Reuse,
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
        check_failure_since(&last_failure, called_us)?;

        let result = self
            .download(&lease, &claim, holders, wanted_by, reuse)
            .await;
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
        reuse: Reuse,
    ) -> Result<BlobLease, BlobError> {
        let download = Download {
            transfer: self,
            claim,
            target: Target::Blob(lease, None),
            wanted_by,
        };
        if claim.blob.size <= BLOCK_BYTES {
            return download.run(holders).await.map(|()| lease.renewed());
        }

        let begun = lease.clone();
        let partial = self.on_disk(move |_| Store::begin(&begun)).await?;
        let download = Download {
            target: Target::Blob(lease, Some(&partial)),
            ..download
        };
        download
            .copy_local_blocks(lease, &partial, reuse, holders)
            .await;
        download.run(holders).await?;

        let finished = lease.clone();
        self.on_disk(move |store| store.finish(&finished)).await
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

/// Fails with the error of a concurrent download, which is one that failed after `called_us`.
fn check_failure_since(
    last_failure: &Option<(u64, BlobError)>,
    called_us: u64,
) -> Result<(), BlobError> {
    match last_failure {
        Some((failed_us, error)) if *failed_us >= called_us => Err(error.clone()),
        _ => Ok(()),
    }
}
