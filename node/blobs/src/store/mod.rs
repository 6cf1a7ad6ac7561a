//! The blob store: plain files under a disk quota.
//!
//! ```text
//! blobs/OWNER/HASH-SIZE       the content
//! blobs/OWNER/HASH-SIZE.part  the content during its download
//! blobs/OWNER/HASH-SIZE.obao  the outboard, which is rebuilt if it is damaged
//! blobs/OWNER/*.damaged       damaged content of a pin, which only its owner deletes
//! blobs/tmp/                  emptied at startup
//! ```
//!
//! The file names are the only persistent index. Files are not synced unless a caller asks for it,
//! so a power loss may damage any of them. The store therefore hashes a file before its first use
//! after a start, and again whenever its size or modification time has changed.
//!
//! Most methods block.

mod content;
mod draft;
mod foreign;
mod index;
mod lease;
mod merkle;
mod outboard;
mod partial;
mod results;
mod shared_trees;
mod temp_file;
mod trees;

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_platform::files::DAMAGED_SUFFIX;
use mesh30k_runtime::clock;
use mesh30k_runtime::disk::DiskReading;
use mesh30k_runtime::telemetry::BlobMetrics;
use mesh30k_types::blob::BlobRef;
use parking_lot::Mutex;

pub(crate) use self::draft::Draft;
pub use self::foreign::ForeignUsage;
pub use self::index::quota_bytes;
use self::index::{Demand, Index, Key};
pub use self::lease::BlobLease;
use self::lease::{OUTBOARD, PARTIAL, Stored};
pub(crate) use self::merkle::{
    BLOCK_BYTES, Proof, Verified, encoded_bytes, is_whole_blocks, proof_bytes,
};
pub(crate) use self::partial::Partial;
pub use self::shared_trees::LeasedTree;
use self::shared_trees::SharedTrees;
pub use self::temp_file::TempFile;
pub(crate) use self::trees::distinct_files;
pub use self::trees::{DistinctLeases, Protection};
use crate::blocking::in_place;
use crate::buffers::Buffers;
use crate::error::BlobError;

const TEMP_DIR: &str = "tmp";
/// The blobs found at startup are not evicted for this long, so that resumed tasks can lease them
/// again. Meanwhile the store may exceed its quota by a quarter.
const STARTUP_GRACE_MS: u64 = 60_000;
/// An uploaded blob is not evicted for this long, or until it is first used.
const UPLOAD_GRACE_MS: u64 = 3_600_000;

/// The space that the store may use.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capacity {
    pub(crate) quota_bytes: u64,
    pub(crate) is_quota_soft: bool,
    /// The disk space to leave free for the rest of the node.
    pub(crate) disk_reserve_bytes: u64,
}

/// Whether a blob is stored, and if so, whether it may be evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    Absent,
    Evictable,
    /// The blob is leased, or is a recent upload that no task has used yet.
    Protected,
}

pub(crate) struct Store {
    pub(crate) me: NodeId,
    pub(crate) capacity: Capacity,
    pub(crate) metrics: BlobMetrics,
    pub(crate) buffers: Buffers,
    dir: PathBuf,
    startup_ends_ms: u64,
    temp_files: AtomicU64,
    index: Mutex<Index<Stored>>,
    /// No other lock of the store is taken while this one is held, except to drop a lease.
    shared_trees: Mutex<SharedTrees>,
}

impl Store {
    /// Creates the directory if necessary, and indexes the blobs in it.
    pub(crate) fn open(
        dir: &Path,
        me: NodeId,
        capacity: Capacity,
        metrics: BlobMetrics,
    ) -> io::Result<Self> {
        // Temporary files of an earlier process are of no use.
        let temp = dir.join(TEMP_DIR);
        if temp.exists() {
            fs::remove_dir_all(&temp)?;
        }
        DirBuilder::new().recursive(true).mode(0o700).create(temp)?;

        let store = Self {
            me,
            capacity,
            metrics,
            buffers: Buffers::default(),
            dir: dir.to_owned(),
            startup_ends_ms: clock::monotonic().0 + STARTUP_GRACE_MS,
            temp_files: AtomicU64::default(),
            index: Mutex::new(Index::new(me)),
            shared_trees: Mutex::new(SharedTrees::new()),
        };

        let mut index = store.index.lock();
        index.soft_quota_bytes = capacity.is_quota_soft.then_some(capacity.quota_bytes);
        for (key, written_bytes) in scan(dir)? {
            let path = store.path(&key);
            let is_complete = path.exists();
            index.insert(key, Stored::new(key.0, key.1, path, is_complete));
            index.count(
                &key,
                if is_complete {
                    key.1.size
                } else {
                    written_bytes
                },
            );
            index.protect(&key, store.startup_ends_ms);
        }

        store.update_usage_gauge(&index);
        drop(index);
        Ok(store)
    }

    pub(crate) fn temp_file(&self) -> TempFile {
        TempFile(
            self.dir
                .join(TEMP_DIR)
                .join(self.temp_files.fetch_add(1, Ordering::Relaxed).to_string()),
        )
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.index.lock().bytes()
    }

    /// Leases an entry, which may be incomplete or unverified. Does not block.
    pub(crate) fn peek(&self, owner: NodeId, blob: &BlobRef) -> Option<BlobLease> {
        self.index.lock().touch(&(owner, *blob)).map(BlobLease::new)
    }

    /// Leases a blob if it is complete and verified.
    pub(crate) fn get(&self, owner: NodeId, blob: &BlobRef) -> Option<BlobLease> {
        self.lease_for_use(owner, blob)
            .filter(|lease| self.check(lease))
    }

    /// Like [`Self::get`], but returns `None` instead of hashing the blob. Does not block.
    pub(crate) fn get_if_verified(&self, owner: NodeId, blob: &BlobRef) -> Option<BlobLease> {
        self.lease_for_use(owner, blob).filter(content::is_verified)
    }

    /// Like [`Self::peek`], and ends the grace period of an upload.
    fn lease_for_use(&self, owner: NodeId, blob: &BlobRef) -> Option<BlobLease> {
        let mut index = self.index.lock();
        if clock::monotonic().0 >= self.startup_ends_ms {
            index.protect(&(owner, *blob), 0);
        }
        index.touch(&(owner, *blob)).map(BlobLease::new)
    }

    /// Leases a complete blob as a result. Checks only its size.
    pub(crate) fn keep_result(&self, owner: NodeId, blob: &BlobRef) -> Option<BlobLease> {
        let has_size = |lease: &BlobLease| {
            fs::metadata(lease.path()).is_ok_and(|file| file.len() == blob.size)
        };
        let lease = self
            .peek(owner, blob)
            .filter(|lease| lease.is_complete() && has_size(lease))?;
        let mut index = self.index.lock();
        // End the startup grace period. Otherwise a large result would keep filling the quota after
        // its requester has collected it.
        if index.protected_until_ms(&(owner, *blob)) == Some(self.startup_ends_ms) {
            index.protect(&(owner, *blob), 0);
        }
        Some(lease.exempt(&index.exempt))
    }

    /// Like [`Self::reserve`], for a result. Ignores the quota, so it fails only if the disk is
    /// full.
    fn reserve_result(&self, owner: NodeId, blob: BlobRef) -> Result<BlobLease, BlobError> {
        let key = (owner, blob);
        let existing = self.peek(owner, &blob);
        if !existing.as_ref().is_some_and(BlobLease::is_complete) {
            self.make_disk_room(0)?;
            fs::create_dir_all(self.dir.join(owner.to_string()))?;
        }
        let mut index = self.index.lock();
        let lease = existing.unwrap_or_else(|| {
            BlobLease::new(index.insert(key, Stored::new(owner, blob, self.path(&key), false)))
        });
        index.count(&key, blob.size);
        self.update_usage_gauge(&index);
        Ok(lease.exempt(&index.exempt))
    }

    /// Protects a blob from eviction until the task for which it was uploaded leases it.
    pub(crate) fn protect_upload(&self, lease: &BlobLease) {
        self.index.lock().protect(
            &(lease.owner(), lease.blob()),
            clock::monotonic().0 + UPLOAD_GRACE_MS,
        );
    }

    /// Returns the retention of one of this node's blobs. The grace period that every blob has
    /// after a start does not count.
    pub(crate) fn retention(&self, blob: &BlobRef) -> Retention {
        let key = (self.me, *blob);
        self.shared_trees.lock().remove_idle();
        let index = self.index.lock();
        let Some(protected_until_ms) = index.protected_until_ms(&key) else {
            return Retention::Absent;
        };
        let is_protected = protected_until_ms > clock::monotonic().0.max(self.startup_ends_ms);
        if is_protected || index.is_leased(&key) {
            Retention::Protected
        } else {
            Retention::Evictable
        }
    }

    /// Leases the entry of a blob whose content is on the disk already. Adds an incomplete one if
    /// necessary.
    pub(crate) fn reserve(&self, owner: NodeId, blob: BlobRef) -> Result<BlobLease, BlobError> {
        let key = (owner, blob);
        let disk_deficit_bytes = self.disk_deficit_bytes(0)?;
        fs::create_dir_all(self.dir.join(owner.to_string()))?;

        let mut index = self.index.lock();
        let existing = index.touch(&key);
        let trash = match index.uncounted_bytes(&key) {
            0 => Vec::new(),
            bytes => self.evict(&mut index, owner, bytes, disk_deficit_bytes)?,
        };

        let stored = existing
            .unwrap_or_else(|| index.insert(key, Stored::new(owner, blob, self.path(&key), false)));
        index.count(&key, blob.size);
        self.update_usage_gauge(&index);
        drop((index, trash));
        Ok(BlobLease::new(stored))
    }

    /// Leases the entry of a blob to download. Fails if it cannot fit beside the owner's other
    /// downloads.
    ///
    /// The size is only a peer's claim, so nothing is evicted until [`Self::reserve_received`]. The
    /// limits of `wanted_by` apply: that is the owner, or this node if its own user has asked for
    /// the blob.
    pub(crate) fn admit_download(
        &self,
        owner: NodeId,
        blob: BlobRef,
        wanted_by: NodeId,
    ) -> Result<BlobLease, BlobError> {
        self.admit_downloads(owner, &[blob], wanted_by)?
            .pop()
            .ok_or(BlobError::Missing(blob.hash))
    }

    /// Like [`Self::admit_download`], for several distinct blobs. Admits all of them or none.
    pub(crate) fn admit_downloads(
        &self,
        owner: NodeId,
        blobs: &[BlobRef],
        wanted_by: NodeId,
    ) -> Result<Vec<BlobLease>, BlobError> {
        let keys = blobs.iter().map(|blob| (owner, *blob));
        fs::create_dir_all(self.dir.join(owner.to_string()))?;

        // Lease the existing entries, so that they count as neither abandoned nor evictable.
        let mut index = self.index.lock();
        let _existing: Vec<_> = keys.clone().filter_map(|key| index.touch(&key)).collect();
        for empty in index.end_abandoned_downloads() {
            drop(self.unlink(&mut index, &empty));
        }

        let awaited: BTreeSet<Key> = keys
            .clone()
            .filter(|key| index.uncounted_bytes(key) > 0)
            .collect();
        if !awaited.is_empty() {
            let bytes = index.awaited_bytes(owner, &awaited);
            self.select_victims(
                &mut index,
                wanted_by,
                bytes,
                self.disk_deficit_bytes(bytes)?,
            )?;
            for key in awaited {
                index.begin_download(key);
            }
        }

        Ok(keys
            .map(|key| index.insert(key, Stored::new(owner, key.1, self.path(&key), false)))
            .map(BlobLease::new)
            .collect())
    }

    /// Checks that the missing parts of `blobs` would fit on the disk, counting space that eviction
    /// could free. Evicts nothing.
    pub(crate) fn check_disk_for(&self, owner: NodeId, blobs: &[BlobRef]) -> Result<(), BlobError> {
        let spare_bytes = self
            .disk()?
            .free_bytes
            .saturating_sub(self.capacity.disk_reserve_bytes);

        let mut index = self.index.lock();
        let missing = blobs
            .iter()
            .map(|blob| index.uncounted_bytes(&(owner, *blob)).min(blob.size));
        let bytes = missing.fold(0, u64::saturating_add);

        let disk_deficit_bytes = bytes.saturating_sub(spare_bytes);
        let demand = Demand {
            owner: self.me,
            bytes: 0,
            quota_bytes: u64::MAX,
            disk_deficit_bytes,
        };
        let (_, result) = self.victims(&mut index, clock::monotonic().0, demand);
        result.map_err(|_| BlobError::DiskTooSmall { bytes, spare_bytes })
    }

    /// Makes room for `size` verified bytes of a download, before they are written.
    pub(crate) fn reserve_received(
        &self,
        lease: &BlobLease,
        size: u64,
        wanted_by: NodeId,
    ) -> Result<(), BlobError> {
        self.make_disk_room(size)?;
        let key = (lease.owner(), lease.blob());
        let mut index = self.index.lock();
        let bytes = quota_bytes(size).min(index.uncounted_bytes(&key));
        let trash = self.evict(&mut index, wanted_by, bytes, 0)?;
        index.count(&key, size);
        self.update_usage_gauge(&index);
        drop((index, trash));
        Ok(())
    }

    /// Evicts blobs until `bytes` of the quota are free for this node, and the disk can take
    /// `unwritten_bytes`.
    pub(crate) fn make_room(&self, bytes: u64, unwritten_bytes: u64) -> Result<(), BlobError> {
        let disk_deficit_bytes = self.disk_deficit_bytes(unwritten_bytes)?;
        let trash = self.evict(&mut self.index.lock(), self.me, bytes, disk_deficit_bytes);
        trash.map(drop)
    }

    /// Evicts blobs until the disk can take `unwritten_bytes` and keep its reserve. Evicts none if
    /// that is impossible.
    pub(crate) fn make_disk_room(&self, unwritten_bytes: u64) -> Result<(), BlobError> {
        let disk_deficit_bytes = self.disk_deficit_bytes(unwritten_bytes)?;
        if disk_deficit_bytes == 0 {
            return Ok(());
        }
        in_place(|| {
            let demand = Demand {
                owner: self.me,
                bytes: 0,
                quota_bytes: u64::MAX,
                disk_deficit_bytes,
            };
            let mut index = self.index.lock();
            let (victims, result) = self.victims(&mut index, clock::monotonic().0, demand);
            result.inspect_err(|_| self.metrics.count_drop("full"))?;
            let trash = self.unlink_victims(&mut index, &victims);
            drop((index, trash));
            Ok(())
        })
    }

    /// Evicts as much as possible of what exceeds the quota or the disk, and frees unused memory.
    pub(crate) fn trim(&self) -> Result<(), BlobError> {
        self.buffers.release();
        self.shared_trees
            .lock()
            .remove_expired(clock::monotonic().0);
        let mut index = self.index.lock();
        let surplus = index.surplus(clock::monotonic().0);
        let trash = self.unlink_victims(&mut index, &surplus);
        drop((index, trash));
        self.make_room(0, 0)
    }

    /// Deletes a blob, unless it is leased.
    pub(crate) fn remove(&self, owner: NodeId, blob: &BlobRef) -> Result<(), BlobError> {
        self.shared_trees.lock().remove_idle();
        let mut index = self.index.lock();
        if index.is_leased(&(owner, *blob)) {
            return Err(BlobError::InUse(blob.hash));
        }
        let trash = self.unlink(&mut index, &(owner, *blob));
        drop((index, trash));
        Ok(())
    }

    /// Returns up to `limit` of this node's complete blobs, in the order of their hashes and
    /// starting at `hash`.
    pub(crate) fn own_from(&self, hash: Hash, limit: usize) -> Vec<BlobRef> {
        complete(self.index.lock().starting_at(self.me, hash), limit)
    }

    /// Returns up to `limit` of this node's complete blobs, the most recently used first.
    pub(crate) fn own_newest(&self, limit: usize) -> Vec<BlobRef> {
        complete(
            self.index
                .lock()
                .newest()
                .filter(|stored| stored.owner == self.me),
            limit,
        )
    }

    /// Makes room for `bytes`. Evicts nothing if that is impossible, unless `bytes` is zero.
    fn evict(
        &self,
        index: &mut Index<Stored>,
        owner: NodeId,
        bytes: u64,
        disk_deficit_bytes: u64,
    ) -> Result<Vec<TempFile>, BlobError> {
        let victims = self.select_victims(index, owner, bytes, disk_deficit_bytes)?;
        Ok(self.unlink_victims(index, &victims))
    }

    fn select_victims(
        &self,
        index: &mut Index<Stored>,
        owner: NodeId,
        bytes: u64,
        disk_deficit_bytes: u64,
    ) -> Result<BTreeSet<Key>, BlobError> {
        let now_ms = clock::monotonic().0;
        let mut quota_bytes = self.capacity.quota_bytes;
        let mut select = |quota_bytes| {
            self.victims(
                index,
                now_ms,
                Demand {
                    owner,
                    bytes,
                    quota_bytes,
                    disk_deficit_bytes,
                },
            )
        };
        let (mut victims, mut result) = select(quota_bytes);

        // After a start, all blobs are protected for a while, so allow an overdraft of a quarter.
        if result.is_err() && now_ms < self.startup_ends_ms {
            quota_bytes += quota_bytes / 4;
            if let (fewer, Ok(())) = select(quota_bytes) {
                victims = fewer;
                result = Ok(());
            }
        }

        if bytes > 0
            && let Err(error) = result
        {
            tracing::debug!(%owner, bytes, quota_bytes, disk_deficit_bytes, %error, "no room for a blob");
            self.metrics.count_drop("full");
            return Err(error);
        }
        if !victims.is_empty() {
            tracing::debug!(%owner, bytes, quota_bytes, disk_deficit_bytes, "the blob store needs room");
        }
        Ok(victims)
    }

    /// Like [`Index::victims`], but if that does not free enough, releases the idle shared
    /// directories and tries again. They come last because their files were used recently.
    fn victims(
        &self,
        index: &mut Index<Stored>,
        now_ms: u64,
        demand: Demand,
    ) -> (BTreeSet<Key>, Result<(), BlobError>) {
        let (victims, result) = index.victims(now_ms, demand);
        if result.is_err() && self.shared_trees.lock().remove_idle() {
            return index.victims(now_ms, demand);
        }
        (victims, result)
    }

    fn unlink_victims(&self, index: &mut Index<Stored>, victims: &BTreeSet<Key>) -> Vec<TempFile> {
        for (owner, blob) in victims {
            tracing::debug!(%owner, blob = %blob.hash.short(), bytes = blob.size, "evicting a blob");
            self.metrics.count_drop("evicted");
        }
        victims
            .iter()
            .flat_map(|key| self.unlink(index, key))
            .collect()
    }

    /// Removes an entry and moves its files aside. Deleting a large file is slow, so the caller
    /// drops them after it has unlocked the index.
    fn unlink(&self, index: &mut Index<Stored>, key: &Key) -> Vec<TempFile> {
        index.remove(key);
        self.update_usage_gauge(index);
        let move_aside = |extension| {
            let path = self.path(key).with_extension(extension);
            let trash = self.temp_file();
            // A full disk can refuse to rename a file.
            if fs::rename(&path, trash.path())
                .is_err_and(|error| error.kind() != ErrorKind::NotFound)
            {
                drop(TempFile(path));
            }
            trash
        };
        ["", PARTIAL, OUTBOARD].map(move_aside).into()
    }

    pub(crate) fn disk(&self) -> io::Result<DiskReading> {
        let disk = rustix::fs::statvfs(&self.dir)?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        Ok(DiskReading {
            free_bytes: bytes(disk.f_bavail),
            total_bytes: bytes(disk.f_blocks),
        })
    }

    fn disk_deficit_bytes(&self, unwritten_bytes: u64) -> io::Result<u64> {
        let free_bytes = self.disk()?.free_bytes;
        Ok(self
            .capacity
            .disk_reserve_bytes
            .saturating_add(unwritten_bytes)
            .saturating_sub(free_bytes))
    }

    fn path(&self, (owner, blob): &Key) -> PathBuf {
        self.dir
            .join(format!("{owner}/{}-{}", blob.hash, blob.size))
    }

    fn update_usage_gauge(&self, index: &Index<Stored>) {
        self.metrics
            .stored_bytes
            .set(i64::try_from(index.bytes()).unwrap_or(i64::MAX));
    }
}

fn complete<'a>(entries: impl Iterator<Item = &'a Stored>, limit: usize) -> Vec<BlobRef> {
    entries
        .filter(|stored| stored.is_complete.load(Ordering::Acquire))
        .map(|stored| stored.blob)
        .take(limit)
        .collect()
}

/// Returns the key and the size of each file in the owners' directories, oldest first.
fn scan(dir: &Path) -> io::Result<Vec<(Key, u64)>> {
    let mut files = Vec::new();
    for folder in fs::read_dir(dir)? {
        let folder = folder?;
        let Ok(owner) = folder.file_name().to_string_lossy().parse::<NodeId>() else {
            continue;
        };
        for file in fs::read_dir(folder.path())? {
            let file = file?;
            if let Some(blob) = blob_of_path(&file.path()) {
                let metadata = file.metadata()?;
                // A partial file may have holes.
                let written_bytes = metadata.blocks().saturating_mul(512);
                files.push((metadata.modified()?, (owner, blob), written_bytes));
            }
        }
    }

    files.sort_unstable();
    Ok(files
        .into_iter()
        .map(|(_, key, written_bytes)| (key, written_bytes))
        .collect())
}

/// Parses a file name of the form `HASH-SIZE`, with any extension.
fn blob_of_path(path: &Path) -> Option<BlobRef> {
    if path.to_string_lossy().ends_with(DAMAGED_SUFFIX) {
        return None;
    }
    let (hash, size) = path.file_stem()?.to_str()?.split_once('-')?;
    Some(BlobRef {
        hash: hash.parse().ok()?,
        size: size.parse().ok()?,
    })
}
