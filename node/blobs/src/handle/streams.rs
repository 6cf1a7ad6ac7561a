//! Streaming uploads and downloads between a local client and its node, in constant memory.

use std::fmt::Display;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream};
use mesh30k_types::blob::BlobRef;

use super::Blobs;
use crate::blocking::on_pool;
use crate::error::BlobError;
use crate::store::{BlobLease, Protection, Retention, quota_bytes};

/// Bytes read or written at a time.
const CHUNK_BYTES: usize = 1 << 20;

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
        let temp = Arc::new(self.store.temp_file());
        let mut size = 0;
        loop {
            let mut chunk = Vec::new();
            while chunk.len() < CHUNK_BYTES
                && let Some(bytes) = body.next().await
            {
                chunk.extend_from_slice(
                    &bytes.map_err(|error| {
                        BlobError::Invalid(format!("the upload failed: {error}"))
                    })?,
                );
            }
            size += chunk.len() as u64;

            let store = Arc::clone(&self.store);
            let temp = Arc::clone(&temp);
            let write = move || {
                File::options()
                    .append(true)
                    .create(true)
                    .open(temp.path())?
                    .write_all(&chunk)?;

                // A full chunk means that more may follow. A shorter one ends the upload.
                if chunk.len() >= CHUNK_BYTES {
                    return store.make_room(size, 0).map(|()| None);
                }
                let lease = store.import(store.me, temp.path())?;
                store.protect_upload(&lease);
                Ok(Some(lease.blob()))
            };
            if let Some(blob) = on_pool(write).await? {
                return Ok(blob);
            }
        }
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

    /// Streams a blob's content. If the blob is damaged, it is dropped and the stream fails before
    /// its last chunk.
    pub fn read(
        &self,
        lease: BlobLease,
    ) -> impl Stream<Item = Result<Bytes, BlobError>> + Send + use<> {
        let start = Some((Arc::clone(&self.store), lease, None, blake3::Hasher::new()));
        stream::try_unfold(start, |state| {
            on_pool(move || {
                let Some((store, lease, file, mut hasher)) = state else {
                    return Ok(None);
                };
                let file: File = match file {
                    Some(file) => file,
                    None => File::open(lease.path())?,
                };

                let mut chunk =
                    Vec::with_capacity(lease.blob().size.min(CHUNK_BYTES as u64) as usize);
                (&file).take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
                if hasher.update(&chunk).count() < lease.blob().size && !chunk.is_empty() {
                    return Ok(Some((
                        chunk.into(),
                        Some((store, lease, Some(file), hasher)),
                    )));
                }

                // Hold back the last chunk until the hash is verified.
                if hasher.finalize() != lease.blob().hash.0 {
                    store.verify(&lease);
                    return Err(BlobError::Missing(lease.blob().hash));
                }
                Ok(Some((chunk.into(), None)))
            })
        })
    }
}
