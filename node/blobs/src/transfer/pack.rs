//! Fetches the files of a directory that have one block each, many with one request.
//!
//! A *pack* is downloaded like a blob of one block: the plan chooses a holder, retries, and fails
//! over. A holder that lacks a file is dropped, and the next is asked only for the missing ones.

use std::sync::Arc;

use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::clock;
use mesh30k_types::blob::BlobRef;

use super::download::{DENIED, Download, Target, WRONG_DATA};
use super::in_flight::Grant;
use super::plan::Outcome;
use super::{DOWNLOADS_MAX, Transfer, check_failure_since};
use crate::blocking::on_pool;
use crate::error::BlobError;
use crate::store::{BlobLease, Store, Verified};
use crate::wire::{Claim, PACK_BYTES_MAX, PACK_FILES_MAX, Pack, ReadPack};

/// Maximum number of full packs of one owner in flight.
pub(super) const PACKS_MAX: usize = 16;
/// This many files of a pack count as one of its owner's downloads. That bounds the incomplete
/// entries in the store's index.
const FILES_PER_DOWNLOAD: usize = PACK_FILES_MAX * PACKS_MAX / DOWNLOADS_MAX as usize;

/// Groups files of one block, within the limits of a pack.
pub(super) fn into_packs(files: Vec<BlobRef>) -> Vec<Vec<BlobRef>> {
    let mut packs: Vec<Vec<BlobRef>> = Vec::new();
    let mut bytes = 0;
    for file in files {
        bytes += file.size;
        match packs.last_mut() {
            Some(pack) if pack.len() < PACK_FILES_MAX && bytes <= PACK_BYTES_MAX => pack.push(file),
            _ => {
                packs.push(vec![file]);
                bytes = file.size;
            }
        }
    }
    packs
}

impl Transfer {
    /// Like [`Self::fetch`], for one of [`into_packs`]. `directory` claims the listing.
    pub(super) async fn fetch_pack(
        &self,
        directory: &Claim,
        files: Vec<BlobRef>,
        holders: &[NodeId],
        wanted_by: NodeId,
    ) -> Result<Vec<BlobLease>, BlobError> {
        let owner = directory.ticket.owner;
        let called_us = clock::monotonic_us();
        let has_holder = self.has_other_holder(owner, holders);
        let permits = files.len().div_ceil(FILES_PER_DOWNLOAD);
        let _download_permit = self.downloads.of(owner).acquire(permits).await;

        let store = Arc::clone(&self.store);
        let (mut leases, admitted) = on_pool(move || {
            let (stored, missing) = store.get_some(owner, files);
            match missing.first() {
                None => Ok((stored, Vec::new())),
                Some(file) if !has_holder => Err(BlobError::Missing(file.hash)),
                Some(_) => Ok((stored, store.admit_downloads(owner, &missing, wanted_by)?)),
            }
        })
        .await?;

        // Other downloads may have some of the files. Fetch the rest, then wait for those, and take
        // over what a cancelled one has left.
        let mut pending: Vec<&BlobLease> = admitted.iter().collect();
        while !pending.is_empty() {
            pending = self
                .download_unlocked(directory, pending, holders, wanted_by)
                .await?;
            for lease in &pending {
                let last_failure = lease.download().lock().await;
                if !lease.is_complete() {
                    check_failure_since(&last_failure, called_us)?;
                }
            }
            pending.retain(|lease| !lease.is_complete());
        }

        leases.extend(admitted.iter().map(BlobLease::renewed));
        Ok(leases)
    }

    /// Downloads those of `files` that no other download has locked, and returns the others.
    ///
    /// Waiting for one lock while holding another could deadlock, because a file may also be the
    /// listing of a directory that is being fetched.
    async fn download_unlocked<'a>(
        &self,
        directory: &Claim,
        files: Vec<&'a BlobLease>,
        holders: &[NodeId],
        wanted_by: NodeId,
    ) -> Result<Vec<&'a BlobLease>, BlobError> {
        let mut pack = Vec::new();
        let mut last_failures = Vec::new();
        let mut others = Vec::new();
        for lease in files {
            match lease.download().try_lock() {
                _ if lease.is_complete() => {}
                Ok(last_failure) => {
                    pack.push(lease.clone());
                    last_failures.push(last_failure);
                }
                Err(_) => others.push(lease),
            }
        }
        if pack.is_empty() {
            return Ok(others);
        }

        let download = Download {
            transfer: self,
            claim: directory,
            target: Target::Pack(&pack),
            wanted_by,
        };
        let result = download.run(holders).await;
        for (lease, mut last_failure) in pack.iter().zip(last_failures) {
            *last_failure = match &result {
                Err(error) if !lease.is_complete() => Some((clock::monotonic_us(), error.clone())),
                _ => None,
            };
        }
        result.map(|()| others)
    }
}

impl Download<'_> {
    /// Requests the missing files of a pack and writes them. Fails only if this node cannot write.
    pub(super) async fn read_pack(
        self,
        node: NodeId,
        files: &[BlobLease],
        mut grant: Grant,
    ) -> Result<Outcome, BlobError> {
        let mut missing = files.to_vec();
        missing.retain(|lease| !lease.is_complete());
        let request = ReadPack {
            directory: self.claim.clone(),
            files: missing.iter().map(BlobLease::blob).collect(),
        };
        let bytes = pack_bytes(&missing);
        let options = self.transfer.read_options(&mut grant, node, bytes, bytes);
        let pack = match self.transfer.ask_with(node, request, options).await {
            Ok(Some(pack)) => pack,
            Ok(None) => return Ok(DENIED),
            Err(error) => return Ok(error.into()),
        };

        let wanted_by = self.wanted_by;
        self.transfer
            .on_disk(move |store| write_pack(store, &missing, &pack, wanted_by))
            .await
    }
}

/// Returns the size of the answer with these files, apart from its header.
pub(super) fn pack_bytes(files: &[BlobLease]) -> u64 {
    files.iter().map(|lease| lease.blob().size + 1).sum()
}

fn write_pack(
    store: &Store,
    files: &[BlobLease],
    pack: &Pack,
    wanted_by: NodeId,
) -> Result<Outcome, BlobError> {
    if pack.is_present.len() != files.len() {
        return Ok(WRONG_DATA);
    }

    let mut rest = pack.content.as_slice();
    for (lease, _) in files.iter().zip(&pack.is_present).filter(|(_, it)| **it) {
        let blob = lease.blob();
        let Some(verified) = rest
            .split_off(..blob.size as usize)
            .and_then(|content| Verified::decode(blob, 0..blob.size, content))
        else {
            return Ok(WRONG_DATA);
        };
        store.reserve_received(lease, blob.size, wanted_by)?;
        store.finish_block(lease, &verified)?;
        store.metrics.received_bytes.inc_by(blob.size);
    }

    if pack.is_present.contains(&false) {
        return Ok(DENIED);
    }
    Ok(Outcome::Written {
        available: u64::MAX,
    })
}
