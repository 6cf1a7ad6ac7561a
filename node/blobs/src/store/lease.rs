//! Leases: reference-counted handles to stored blobs.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::time::SystemTime;

use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_types::blob::BlobRef;
use parking_lot::Mutex;
use rustix::io::Errno;

use super::index::quota_bytes;
use super::partial::Partial;
use super::results::{ExemptBytes, Exemption};
use crate::error::BlobError;

/// File name extension of a blob's content during its download.
pub(super) const PARTIAL: &str = "part";
/// File name extension of a blob's outboard.
pub(super) const OUTBOARD: &str = "obao";

/// A file's size and modification time. If they change, the file is hashed again.
pub(super) type Stamp = (u64, SystemTime);

pub(super) fn stamp(path: &Path) -> io::Result<Stamp> {
    let metadata = fs::metadata(path)?;
    Ok((metadata.len(), metadata.modified()?))
}

/// One owner's copy of a blob. It is incomplete before its download ends, and after it was found
/// damaged.
#[derive(Debug)]
pub(super) struct Stored {
    pub(super) owner: NodeId,
    pub(super) blob: BlobRef,
    pub(super) path: PathBuf,
    pub(super) is_complete: AtomicBool,
    /// Whether the content has been pinned since the start. It may then be the owner's only copy.
    pub(super) was_pinned: AtomicBool,
    /// Number of times that the content was found damaged.
    pub(super) damages: AtomicU32,
    /// The stamp at the last verification by this process. The lock is held to hash, replace or
    /// delete the content.
    pub(super) verified: Mutex<Option<Stamp>>,
    /// The stamp at the last sync by this process.
    pub(super) synced: Mutex<Option<Stamp>>,
    pub(super) partial: Mutex<Weak<Partial>>,
    exemption: Mutex<Weak<Exemption>>,
    download: tokio::sync::Mutex<Option<(u64, BlobError)>>,
}

impl Stored {
    pub(super) fn new(owner: NodeId, blob: BlobRef, path: PathBuf, is_complete: bool) -> Self {
        Self {
            owner,
            blob,
            path,
            is_complete: is_complete.into(),
            was_pinned: AtomicBool::default(),
            damages: AtomicU32::default(),
            verified: Mutex::default(),
            synced: Mutex::default(),
            partial: Mutex::default(),
            exemption: Mutex::default(),
            download: tokio::sync::Mutex::default(),
        }
    }

    /// Hashes the content, and returns whether it is intact. An error means that the check could
    /// not be done, not that the content is damaged.
    pub(super) fn rehash(&self) -> io::Result<bool> {
        let mut hasher = blake3::Hasher::new();
        match File::open(&self.path).and_then(|file| hasher.update_reader(file).map(drop)) {
            Ok(()) => Ok(BlobRef {
                hash: Hash(*hasher.finalize().as_bytes()),
                size: hasher.count(),
            } == self.blob),
            Err(error)
                if error.kind() == ErrorKind::NotFound
                    || Errno::from_io_error(&error) == Some(Errno::IO) =>
            {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }
}

/// A handle to a stored blob. The blob is not evicted or removed while a lease on it exists.
#[derive(Clone, Debug)]
pub struct BlobLease {
    pub(super) stored: Arc<Stored>,
    /// The value of `stored.damages` when the lease was taken.
    damages: u32,
    /// Set for the lease of a result.
    exemption: Option<Arc<Exemption>>,
}

impl BlobLease {
    pub(super) fn new(stored: Arc<Stored>) -> Self {
        Self {
            damages: stored.damages.load(Ordering::Acquire),
            stored,
            exemption: None,
        }
    }

    /// Exempts the blob from the quota for as long as this lease or a clone of it exists.
    pub(super) fn exempt(self, totals: &ExemptBytes) -> Self {
        let mut shared = self.stored.exemption.lock();
        let exemption = shared
            .upgrade()
            .unwrap_or_else(|| Arc::new(totals.add(self.owner(), quota_bytes(self.blob().size))));
        *shared = Arc::downgrade(&exemption);
        drop(shared);
        Self {
            exemption: Some(exemption),
            ..self
        }
    }

    pub fn blob(&self) -> BlobRef {
        self.stored.blob
    }

    /// Returns the path of the content. The file must not be modified.
    pub fn path(&self) -> &Path {
        &self.stored.path
    }

    pub(crate) fn owner(&self) -> NodeId {
        self.stored.owner
    }

    /// Makes the store set the content aside, instead of deleting it, if it is found damaged.
    pub(crate) fn mark_pinned(&self) {
        self.stored.was_pinned.store(true, Ordering::Release);
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.stored.is_complete.load(Ordering::Acquire)
    }

    /// Returns whether the content was found damaged during this lease, even if it has been
    /// replaced since.
    pub(crate) fn saw_damage(&self) -> bool {
        self.stored.damages.load(Ordering::Acquire) != self.damages
    }

    /// Returns a new lease on the same blob.
    pub(crate) fn renewed(&self) -> Self {
        Self {
            exemption: self.exemption.clone(),
            ..Self::new(Arc::clone(&self.stored))
        }
    }

    /// Returns the running download, if there is one.
    pub(crate) fn partial(&self) -> Option<Arc<Partial>> {
        self.stored.partial.lock().upgrade()
    }

    /// Returns the lock that is held while downloading the blob or the files that it lists.
    ///
    /// It contains the last failure and its monotonic time in microseconds.
    pub(crate) fn download(&self) -> &tokio::sync::Mutex<Option<(u64, BlobError)>> {
        &self.stored.download
    }
}
