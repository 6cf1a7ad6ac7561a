//! Delta transfer: takes the blocks of a download from local files that already have them.
//!
//! The downloader asks one holder for the proofs of the ranges that its files cover. A proof has
//! 0.4 % of the range's size, and gives the hash of each block. The local blocks that match are
//! written like downloaded ones, and the plan then fetches the rest.
//!
//! Blocks are compared only at the same offset, so an insertion changes all blocks after it.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::{StreamExt as _, stream};
use mesh30k_ledger::types::NodeId;
use mesh30k_types::blob::BlobRef;
use tokio::sync::Semaphore;

use super::ask_error::AskError;
use super::download::Download;
use crate::error::BlobError;
use crate::store::{BLOCK_BYTES, BlobLease, Partial, Proof, Store, proof_bytes};
use crate::wire::{PROVEN_BYTES_MAX, ReadProof};

/// A copy that covers less is not worth a round trip.
const COPY_BYTES_MIN: u64 = 256 << 10;
/// Number of proofs requested at once. They cover 512 MiB, and take a quarter of a peer's window.
const PROOFS_AT_ONCE: usize = 16;
/// Number of ranges copied at once. It leaves writer threads for other downloads.
const COPIERS_MAX: usize = 2;
/// Bytes read, hashed and written at a time, so that they stay in the processor's cache.
const PIECE_BYTES: u64 = 256 << 10;
/// Copying stops at this many separate ranges, because each adds to the cost of every later write.
const FRAGMENTS_MAX: usize = 16_384;

/// A file whose bytes probably equal those of a blob from `offset` on.
#[derive(Debug)]
pub struct LocalCopy {
    /// It is read from its start, whatever its position. It may have any length.
    pub file: File,
    /// The position in the blob of the file's first byte. It need not be aligned.
    pub offset: u64,
}

/// Where a download looks for its blocks before it asks for them.
#[derive(Debug)]
pub(crate) enum Reuse {
    Nothing,
    Copies(Vec<LocalCopy>),
    /// Another blob of the same owner, if it is still stored.
    EarlierVersion(BlobRef),
}

/// The reason why a download stops using its local copies.
#[derive(Debug, thiserror::Error)]
enum CopyError {
    #[error("the holder sent no proof: {0}")]
    Ask(#[from] AskError),
    #[error("the holder denied the request for a proof")]
    Denied,
    #[error("the holder's proof does not match the hash")]
    WrongProof,
    #[error(transparent)]
    Store(#[from] BlobError),
}

/// Whole blocks of a blob that one local copy covers, and that one proof can prove.
struct Span {
    copy: Arc<LocalCopy>,
    range: Range<u64>,
}

impl Download<'_> {
    /// Writes the blocks that `reuse` has to `partial`. A failure only leaves more to download.
    pub(super) async fn copy_local_blocks(
        self,
        lease: &BlobLease,
        partial: &Arc<Partial>,
        reuse: Reuse,
        holders: &[NodeId],
    ) {
        let store = &self.transfer.store;
        let owner = lease.owner();
        let Some(&node) = [owner].iter().chain(holders).find(|it| **it != store.me) else {
            return;
        };
        let mut spans = spans(lease.blob().size, open(store, owner, reuse));
        spans.retain(|span| !partial.contains(&span.range));
        if spans.is_empty() {
            return;
        }

        // A failure lets the running copies finish, so that none writes after the download's end.
        let copier = Copier {
            download: self,
            lease,
            partial,
            node,
            span_count: spans.len() as u64,
            threads: Semaphore::new(COPIERS_MAX),
            has_failed: AtomicBool::new(false),
        };
        stream::iter(spans)
            .for_each_concurrent(PROOFS_AT_ONCE, |span| copier.copy_or_log(span))
            .await;

        let blob = lease.blob().hash.short();
        tracing::debug!(%blob, present_bytes = partial.present_bytes(), "copied local blocks");
    }
}

/// Copies the spans of one download.
struct Copier<'a> {
    download: Download<'a>,
    lease: &'a BlobLease,
    partial: &'a Arc<Partial>,
    /// The holder that is asked for the proofs.
    node: NodeId,
    span_count: u64,
    threads: Semaphore,
    has_failed: AtomicBool,
}

impl Copier<'_> {
    async fn copy_or_log(&self, span: Span) {
        if self.has_failed.load(Ordering::Relaxed) || self.partial.fragments() >= FRAGMENTS_MAX {
            return;
        }
        if let Err(error) = self.copy(span).await {
            let blob = self.lease.blob().hash.short();
            tracing::debug!(%blob, node = %self.node, %error, "gave up the local copies of a blob");
            self.has_failed.store(true, Ordering::Relaxed);
        }
    }

    async fn copy(&self, span: Span) -> Result<(), CopyError> {
        let Download {
            transfer,
            claim,
            wanted_by,
            ..
        } = self.download;
        let blob = claim.blob;
        let request = ReadProof {
            claim: claim.clone(),
            start: span.range.start,
            end: span.range.end,
        };
        let bytes = proof_bytes(blob.size, &span.range) as u64;
        let mut grant = transfer.in_flight.acquire(self.node, bytes).await;
        let options = transfer.read_options(&mut grant, self.node, bytes * self.span_count, bytes);
        let proof = transfer.ask_with(self.node, request, options).await?;
        let proof = proof.ok_or(CopyError::Denied)?;

        let _thread_permit = self.threads.acquire().await;
        let lease = self.lease.clone();
        let partial = Arc::clone(self.partial);
        let copied = transfer.on_disk(move |store| {
            let Some(proof) = Proof::verify(blob, &span.range, &proof) else {
                return Ok(Err(CopyError::WrongProof));
            };
            span.copy_matching(&proof, &partial, |bytes| {
                store.reserve_received(&lease, bytes, wanted_by)
            })
            .map(Ok)
        });
        copied.await?
    }
}

impl Span {
    /// Writes the blocks that match `proof`. `reserve` makes room for a number of bytes.
    fn copy_matching(
        &self,
        proof: &Proof,
        partial: &Partial,
        reserve: impl Fn(u64) -> Result<(), BlobError>,
    ) -> Result<(), BlobError> {
        let mut buffer = vec![0; PIECE_BYTES as usize];
        let mut is_different = false;
        for start in self.range.clone().step_by(PIECE_BYTES as usize) {
            let piece = start..self.range.end.min(start + PIECE_BYTES);
            if partial.contains(&piece) {
                continue;
            }

            // After a piece without a match, sample one block of each piece until the change ends.
            // An unrelated file then costs little.
            let sample = (piece.end - 1) / BLOCK_BYTES * BLOCK_BYTES..piece.end;
            if is_different && !proof.matches(sample.start, self.read(&sample, &mut buffer)?) {
                continue;
            }

            let runs = proof.matching(piece.start, self.read(&piece, &mut buffer)?);
            is_different = runs.is_empty();
            for run in runs {
                reserve(run.bytes())?;
                partial.write(&run)?;
            }
        }
        Ok(())
    }

    /// Reads the copy's bytes for a range of the blob.
    fn read<'a>(&self, range: &Range<u64>, buffer: &'a mut [u8]) -> io::Result<&'a [u8]> {
        let bytes = &mut buffer[..(range.end - range.start) as usize];
        let LocalCopy { file, offset } = &*self.copy;
        file.read_exact_at(bytes, range.start - offset)?;
        Ok(bytes)
    }
}

fn open(store: &Store, owner: NodeId, reuse: Reuse) -> Vec<LocalCopy> {
    match reuse {
        Reuse::Nothing => Vec::new(),
        Reuse::Copies(copies) => copies,
        // The lease is not kept, because the new version may need the room. An evicted file stays
        // readable while it is open.
        Reuse::EarlierVersion(blob) => store
            .peek(owner, &blob)
            .and_then(|lease| File::open(lease.path()).ok())
            .map(|file| LocalCopy { file, offset: 0 })
            .into_iter()
            .collect(),
    }
}

fn spans(size: u64, copies: Vec<LocalCopy>) -> Vec<Span> {
    let mut spans = Vec::new();
    for copy in copies {
        let Ok(metadata) = copy.file.metadata() else {
            continue;
        };
        let covered = covered_blocks(size, copy.offset, metadata.len());
        if covered.end.saturating_sub(covered.start) < COPY_BYTES_MIN {
            continue;
        }

        let copy = Arc::new(copy);
        for start in covered.clone().step_by(PROVEN_BYTES_MAX as usize) {
            spans.push(Span {
                copy: Arc::clone(&copy),
                range: start..covered.end.min(start + PROVEN_BYTES_MAX),
            });
        }
    }
    spans
}

/// Returns the whole blocks of a blob of `size` bytes that lie within `length` bytes at `offset`.
const fn covered_blocks(size: u64, offset: u64, length: u64) -> Range<u64> {
    let start = offset.div_ceil(BLOCK_BYTES).saturating_mul(BLOCK_BYTES);
    let end = offset.saturating_add(length);
    if end >= size {
        start..size
    } else {
        start..end / BLOCK_BYTES * BLOCK_BYTES
    }
}
