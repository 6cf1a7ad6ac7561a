//! Streaming uploads and downloads between a local client and its node, in constant memory.

use std::fmt::Display;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join;
use futures::{Stream, StreamExt as _, stream};
use mesh30k_types::blob::BlobRef;

use super::Blobs;
use crate::blocking::on_pool;
use crate::error::BlobError;
use crate::store::{BlobLease, Draft, Protection, Retention, Store, encoded_bytes, quota_bytes};

/// Bytes read or written at a time.
const CHUNK_BYTES: usize = 512 << 10;

impl Blobs {
    /// Returns whether one of this node's blobs is absent, evictable or protected. Does not update
    /// its LRU position.
    pub fn retention(&self, blob: &BlobRef) -> Retention {
        self.store.retention(blob)
    }

    /// Protects this node's files and directories from eviction. Blocks, but unlike [`Self::get`]
    /// hashes no file.
    pub fn protect(&self, files: &[BlobRef], directories: &[BlobRef]) -> Protection {
        self.store.protect(files, directories)
    }

    /// Keeps this node's files and directories for a time, or until it stops. Blocks.
    ///
    /// A full disk does not evict them. A full quota evicts them last, so that they never block new
    /// work.
    pub fn keep(&self, files: &[BlobRef], directories: &[BlobRef], for_ms: u64) {
        self.store.keep(files, directories, for_ms);
    }

    /// Returns those of `blobs` that a client must upload. Makes room for them, and protects the
    /// others like uploads.
    ///
    /// # Errors
    /// Fails if there is no room for the missing blobs.
    pub async fn prepare_upload(&self, mut blobs: Vec<BlobRef>) -> Result<Vec<BlobRef>, BlobError> {
        let store = Arc::clone(&self.store);
        on_pool(move || {
            blobs.retain(|blob| {
                store
                    .get(store.me, blob)
                    .inspect(|lease| store.protect_upload(lease))
                    .is_none()
            });
            let bytes = blobs.iter().fold(0_u64, |sum, blob| {
                sum.saturating_add(quota_bytes(blob.size))
            });
            store.make_room(bytes, bytes).map(|()| blobs)
        })
        .await
    }

    /// Stores a stream as one of this node's blobs. The blob is not evicted for an hour, or until
    /// it is first leased.
    ///
    /// # Errors
    /// Fails if the stream does, or as soon as the quota or the disk is full.
    pub async fn upload<E: Display>(
        &self,
        mut body: impl Stream<Item = Result<Bytes, E>> + Unpin,
    ) -> Result<BlobRef, BlobError> {
        let mut draft = None;
        let mut chunk = receive_chunk(&mut body, Vec::new()).await?;
        let mut spare = Vec::new();

        // Hash and write each full chunk while the next one arrives.
        while chunk.len() >= CHUNK_BYTES {
            let store = Arc::clone(&self.store);
            let writing = on_pool(move || {
                let draft = append(&store, draft, &chunk)?;
                store.make_room(draft.size(), 0)?;
                Ok((draft, chunk))
            });
            let ((grown, written), next) =
                try_join(writing, receive_chunk(&mut body, spare)).await?;
            draft = Some(grown);
            chunk = next;
            spare = written;
        }

        let store = Arc::clone(&self.store);
        on_pool(move || {
            let draft = append(&store, draft, &chunk)?;
            let lease = store.finish_draft(store.me, draft)?;
            store.protect_upload(&lease);
            Ok(lease.blob())
        })
        .await
    }

    /// Like [`Self::upload`], for many small blobs.
    ///
    /// # Errors
    /// Fails as soon as the quota or the disk is full.
    pub async fn upload_batch(&self, contents: Vec<Vec<u8>>) -> Result<Vec<BlobRef>, BlobError> {
        let store = Arc::clone(&self.store);
        on_pool(move || {
            let mut blobs = Vec::new();
            for bytes in contents {
                let lease = store.put(store.me, &bytes)?;
                store.protect_upload(&lease);
                blobs.push(lease.blob());
            }
            Ok(blobs)
        })
        .await
    }

    /// Streams a blob's content. If the blob is found damaged, it is dropped and the stream fails
    /// before the damaged chunk.
    ///
    /// Without `verify`, a blob that this process has verified is not hashed again unless its file
    /// has changed. The reader must then check the hash itself.
    pub fn read(
        &self,
        lease: BlobLease,
        verify: bool,
    ) -> impl Stream<Item = Result<Bytes, BlobError>> + Send + use<> {
        let store = Arc::clone(&self.store);
        let size = lease.blob().size;
        stream::iter((0..size).step_by(CHUNK_BYTES))
            .map(move |start| {
                let store = Arc::clone(&store);
                let lease = lease.clone();
                let range = start..size.min(start + CHUNK_BYTES as u64);
                on_pool(move || read_chunk(&store, &lease, &range, verify))
            })
            // The next chunk is read while this one is sent.
            .buffered(2)
    }
}

/// Replaces the content of `chunk` with the next bytes of `body`. Only the last chunk has fewer than
/// [`CHUNK_BYTES`].
async fn receive_chunk<E: Display>(
    body: &mut (impl Stream<Item = Result<Bytes, E>> + Unpin),
    mut chunk: Vec<u8>,
) -> Result<Vec<u8>, BlobError> {
    chunk.clear();
    while chunk.len() < CHUNK_BYTES
        && let Some(bytes) = body.next().await
    {
        let bytes =
            bytes.map_err(|error| BlobError::Invalid(format!("the upload failed: {error}")))?;
        chunk.extend_from_slice(&bytes);
    }
    Ok(chunk)
}

/// Appends to a draft, and begins it if necessary.
fn append(store: &Store, draft: Option<Draft>, bytes: &[u8]) -> Result<Draft, BlobError> {
    let mut draft = match draft {
        Some(draft) => draft,
        None => store.begin_draft()?,
    };
    draft.write(bytes)?;
    Ok(draft)
}

fn read_chunk(
    store: &Store,
    lease: &BlobLease,
    range: &Range<u64>,
    verify: bool,
) -> Result<Bytes, BlobError> {
    let blob = lease.blob();
    let length = encoded_bytes(blob.size, range);
    match store
        .buffers
        .filled(length, |out| store.encode(lease, range, verify, out))
    {
        Ok(encoded) => Ok(encoded.slice(length - (range.end - range.start) as usize..)),
        Err(_) if !lease.is_complete() => Err(BlobError::Missing(blob.hash)),
        Err(error) => Err(error.into()),
    }
}
