//! Spool files: the bytes of a running part's streams that have passed through this node.
//!
//! They are temporary files of the blob store, so a restart deletes them.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use mesh30k_blobs::{Blobs, TempFile};
use mesh30k_ledger::types::NodeId;
use mesh30k_tasks_core::order::RunId;
use mesh30k_types::failure::Failure;
use parking_lot::Mutex;

use crate::services::blocking;

/// The spools of stdout and stderr, by host and run.
pub(crate) type LogSpools = BTreeMap<(NodeId, RunId), [Arc<Spool>; 2]>;

/// An append-only prefix of a stream. It holds no file descriptor, because a task may have
/// thousands of running parts.
pub(crate) struct Spool {
    blobs: Blobs,
    file: TempFile,
    bytes_max: u64,
    stored_bytes: AtomicU64,
    appending: Mutex<()>,
}

impl Spool {
    /// Returns an empty spool for at most `bytes_max`, and at most the blob store's quota.
    pub(crate) fn new(blobs: &Blobs, bytes_max: Option<u64>) -> Arc<Self> {
        Arc::new(Self {
            blobs: blobs.clone(),
            file: blobs.temp_file(),
            bytes_max: blobs.quota_bytes().min(bytes_max.unwrap_or(u64::MAX)),
            stored_bytes: AtomicU64::new(0),
            appending: Mutex::default(),
        })
    }

    pub(crate) fn stored_bytes(&self) -> u64 {
        self.stored_bytes.load(Ordering::Acquire)
    }

    /// Returns the path of the file, which exists once the spool has a byte.
    pub(crate) fn path(&self) -> &Path {
        self.file.path()
    }

    /// Stores the stream's bytes at `offset`, as far as they continue the spool. Several writers
    /// may therefore offer the same bytes.
    ///
    /// # Errors
    /// Fails if the spool or the disk is full.
    pub(crate) async fn write(self: &Arc<Self>, offset: u64, bytes: Bytes) -> Result<(), Failure> {
        let spool = Arc::clone(self);
        blocking(move || spool.write_now(offset, &bytes)).await
    }

    /// Returns up to `bytes_max` from `offset`, and nothing beyond the spool's end.
    pub(crate) async fn read(
        self: &Arc<Self>,
        offset: u64,
        bytes_max: usize,
    ) -> io::Result<Vec<u8>> {
        let left_bytes = self.stored_bytes().saturating_sub(offset);
        if left_bytes == 0 {
            return Ok(Vec::new());
        }
        let spool = Arc::clone(self);
        blocking(move || {
            let mut bytes = vec![0; left_bytes.min(bytes_max as u64) as usize];
            File::open(spool.path())?.read_exact_at(&mut bytes, offset)?;
            Ok(bytes)
        })
        .await
    }

    fn write_now(&self, offset: u64, bytes: &[u8]) -> Result<(), Failure> {
        let _appending = self.appending.lock();
        let start = self.stored_bytes();
        let known_bytes = start.checked_sub(offset);
        let new = known_bytes.and_then(|known| bytes.get(usize::try_from(known).ok()?..));
        let Some(new) = new.filter(|new| !new.is_empty()) else {
            return Ok(());
        };

        let end = start.saturating_add(new.len() as u64);
        if end > self.bytes_max {
            return Err(Failure::failed(format!(
                "it has more than {} MiB, which is the limit of `blobs.quota_mib`",
                self.bytes_max >> 20
            )));
        }
        self.blobs.make_disk_room(new.len() as u64)?;

        let mut options = File::options();
        options.write(true).create(true).truncate(false);
        options.open(self.path())?.write_all_at(new, start)?;
        self.stored_bytes.store(end, Ordering::Release);
        Ok(())
    }
}
