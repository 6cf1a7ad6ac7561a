//! Writing, verifying and reading the content of stored blobs.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use mesh30k_ledger::types::NodeId;
use mesh30k_platform::files::set_aside;
use mesh30k_types::blob::BlobRef;

use super::Store;
use super::lease::{BlobLease, OUTBOARD, PARTIAL, Stamp, stamp};
use super::merkle::{BLOCK_BYTES, Proof, Verified, proof_bytes};
use super::outboard::{BlobFiles, OutboardWriter};
use super::partial::Partial;
use crate::blocking::in_place;
use crate::error::BlobError;
use crate::group_commit::sync_group;

impl Store {
    pub(crate) fn put(&self, owner: NodeId, bytes: &[u8]) -> Result<BlobLease, BlobError> {
        let blob = BlobRef::of(bytes);
        if let Some(lease) = self.get(owner, &blob) {
            return Ok(lease);
        }
        self.make_disk_room(blob.size)?;
        if blob.size <= BLOCK_BYTES {
            return self.write_in_place(&self.reserve(owner, blob)?, bytes);
        }
        let mut draft = self.begin_draft()?;
        draft.write(bytes)?;
        self.finish_draft(owner, draft)
    }

    /// Hashes a file and moves it into the store.
    pub(crate) fn import(&self, owner: NodeId, path: &Path) -> Result<BlobLease, BlobError> {
        self.import_with(path, |blob| self.reserve(owner, blob))
    }

    /// Like [`Self::import`], but the lease exempts the blob from the quota.
    pub(crate) fn import_result(&self, owner: NodeId, path: &Path) -> Result<BlobLease, BlobError> {
        self.import_with(path, |blob| self.reserve_result(owner, blob))
    }

    fn import_with(
        &self,
        path: &Path,
        reserve: impl FnOnce(BlobRef) -> Result<BlobLease, BlobError>,
    ) -> Result<BlobLease, BlobError> {
        let (blob, outboard) = OutboardWriter::hash_file(File::open(path)?, self.temp_file())?;
        self.install(&reserve(blob)?, path, Some(outboard.path()))
    }

    /// Completes the download of a blob of one block.
    pub(crate) fn finish_block(
        &self,
        lease: &BlobLease,
        block: &Verified<'_>,
    ) -> Result<(), BlobError> {
        self.write_in_place(lease, block.content).map(drop)
    }

    /// Writes a blob of at most one block. It needs no temporary file, because nothing reads an
    /// incomplete blob, and the first use after a crash hashes it.
    fn write_in_place(&self, lease: &BlobLease, bytes: &[u8]) -> Result<BlobLease, BlobError> {
        let mut verified = lease.stored.verified.lock();
        if !self.check_locked(lease, &mut verified) {
            lease.stored.is_complete.store(false, Ordering::Release);
            fs::write(lease.path(), bytes).inspect_err(|_| drop(fs::remove_file(lease.path())))?;
            *verified = Some(stamp(lease.path())?);
            lease.stored.is_complete.store(true, Ordering::Release);
        }
        Ok(lease.renewed())
    }

    /// Makes another owner's verified blob one of this node's own. The other owner's copy is
    /// dropped unless it is in use, because it would keep the disk space after this node's copy is
    /// removed.
    pub(crate) fn adopt(&self, lease: BlobLease) -> Result<BlobLease, BlobError> {
        let content = self.temp_file();
        let outboard = self.temp_file();

        let link = |from: &Path, to: &Path| {
            fs::hard_link(from, to).or_else(|_| fs::copy(from, to).map(drop))
        };
        link(lease.path(), content.path())?;
        let has_outboard = link(&lease.path().with_extension(OUTBOARD), outboard.path()).is_ok();

        let owner = lease.owner();
        let blob = lease.blob();
        drop(lease);
        // If a job or a replica uses the copy, both count towards the quota.
        drop(self.remove(owner, &blob));

        self.install(
            &self.reserve(self.me, blob)?,
            content.path(),
            has_outboard.then(|| outboard.path()),
        )
    }

    /// Starts or resumes the download of an incomplete blob.
    pub(crate) fn begin(lease: &BlobLease) -> Result<Arc<Partial>, BlobError> {
        let [content, outboard] =
            [PARTIAL, OUTBOARD].map(|extension| lease.path().with_extension(extension));
        let partial = Arc::new(Partial::open(lease.blob(), &content, &outboard)?);
        *lease.stored.partial.lock() = Arc::downgrade(&partial);
        Ok(partial)
    }

    /// Completes a download that has written every block.
    pub(crate) fn finish(&self, lease: &BlobLease) -> Result<BlobLease, BlobError> {
        // After a restart, the size of the previously downloaded blocks was only estimated.
        self.index
            .lock()
            .count(&(lease.owner(), lease.blob()), lease.blob().size);
        self.install(lease, &lease.path().with_extension(PARTIAL), None)
    }

    /// Moves verified files into place. If an intact copy already exists, it is kept instead,
    /// because it may have been synced to disk.
    pub(super) fn install(
        &self,
        lease: &BlobLease,
        content: &Path,
        outboard: Option<&Path>,
    ) -> Result<BlobLease, BlobError> {
        let mut verified = lease.stored.verified.lock();
        if !self.check_locked(lease, &mut verified) {
            if lease.blob().size > BLOCK_BYTES
                && let Some(outboard) = outboard
            {
                fs::rename(outboard, lease.path().with_extension(OUTBOARD))?;
            }
            fs::rename(content, lease.path())?;
            *verified = Some(stamp(lease.path())?);
            lease.stored.is_complete.store(true, Ordering::Release);
        }

        for leftover in [content, &lease.path().with_extension(PARTIAL)] {
            // These files usually do not exist.
            let _ = fs::remove_file(leftover);
        }
        Ok(lease.renewed())
    }

    /// Logs and counts a failure of the disk, for a caller that cannot return the error. For
    /// example, a peer must not learn why its request is denied.
    pub(crate) fn ok_or_log<T>(&self, result: Result<T, impl Into<BlobError>>) -> Option<T> {
        let result = result.map_err(Into::into);
        if let Err(error @ (BlobError::Io(_) | BlobError::DiskFull)) = &result {
            tracing::warn!(rate_limited = true, %error, "cannot read or write a blob");
            self.metrics.count_drop("disk");
        }
        result.ok()
    }

    /// Makes blobs durable. Skips those that have not changed since their last sync.
    pub(crate) fn sync(&self, leases: &[BlobLease]) -> Result<(), BlobError> {
        let unsynced = unsynced(leases)?;
        sync_group(&self.dir, &Vec::from_iter(unsynced.keys()))?;
        for (lease, before) in unsynced.into_values() {
            *lease.stored.synced.lock() = Some(before);
        }
        Ok(())
    }

    /// Returns whether a blob is complete and intact. Hashes it only if it has changed or has not
    /// been verified yet.
    pub(crate) fn check(&self, lease: &BlobLease) -> bool {
        is_verified(lease)
            || (lease.is_complete()
                && in_place(|| self.check_locked(lease, &mut lease.stored.verified.lock())))
    }

    /// Like [`Self::check`], but always hashes the blob.
    pub(crate) fn verify(&self, lease: &BlobLease) -> bool {
        let mut verified = lease.stored.verified.lock();
        *verified = None;
        self.check_locked(lease, &mut verified)
    }

    fn check_locked(&self, lease: &BlobLease, verified: &mut Option<Stamp>) -> bool {
        if !lease.is_complete() || is_current(lease, verified) {
            return lease.is_complete();
        }

        let path = lease.path();
        let before = stamp(lease.path()).ok();
        let result = lease.stored.rehash();
        match &result {
            Ok(true) => *verified = before,
            Ok(false) => {
                tracing::warn!(path = %path.display(), "dropping a damaged blob");
                self.metrics.count_drop("damaged");
                lease.stored.is_complete.store(false, Ordering::Release);
                lease.stored.damages.fetch_add(1, Ordering::AcqRel);
                *verified = None;
                self.shared_trees.lock().clear();
                // If this fails, the next download replaces the file.
                let _ = if lease.stored.was_pinned.load(Ordering::Acquire) {
                    set_aside(path).map(drop)
                } else {
                    fs::remove_file(path)
                };
            }
            Err(error) => tracing::warn!(path = %path.display(), %error, "cannot verify a blob"),
        }

        result.unwrap_or(false)
    }

    /// Overwrites all of `encoded` with the proof and the content of whole blocks of a complete
    /// blob. It must have exactly their size.
    ///
    /// The reader verifies them, so they are hashed here only with `verify`, or if this process has
    /// not verified the file. After a power loss, that file could hold unrelated data of the disk.
    pub(crate) fn encode(
        &self,
        lease: &BlobLease,
        range: &Range<u64>,
        verify: bool,
        encoded: &mut [u8],
    ) -> io::Result<()> {
        let verify = verify || !is_verified(lease);
        self.read_or_repair(lease, |files| files.encode(range, verify, encoded))
    }

    /// Returns the verified proof of whole blocks of a complete blob.
    pub(crate) fn prove(&self, lease: &BlobLease, range: &Range<u64>) -> io::Result<Vec<u8>> {
        let blob = lease.blob();
        let mut proof = vec![0; proof_bytes(blob.size, range)];
        self.read_or_repair(lease, |files| {
            files.read_proof(range, &mut proof)?;
            Proof::verify(blob, range, &proof).ok_or(ErrorKind::InvalidData)?;
            Ok(())
        })?;
        Ok(proof)
    }

    /// Runs `read` on a complete blob. If it fails, drops damaged content, or else rebuilds the
    /// outboard and tries again.
    fn read_or_repair(
        &self,
        lease: &BlobLease,
        mut read: impl FnMut(&BlobFiles) -> io::Result<()>,
    ) -> io::Result<()> {
        if read_files(lease, &mut read).is_ok() {
            return Ok(());
        }

        let mut verified = lease.stored.verified.lock();
        // Another request may have rebuilt the outboard while this one waited for the lock.
        if read_files(lease, &mut read).is_ok() {
            return Ok(());
        }
        *verified = None;
        if !self.check_locked(lease, &mut verified) {
            return Err(ErrorKind::InvalidData.into());
        }

        if lease.blob().size > BLOCK_BYTES {
            let content = File::open(lease.path())?;
            let (_, rebuilt) = OutboardWriter::hash_file(content, self.temp_file())?;
            fs::rename(rebuilt.path(), lease.path().with_extension(OUTBOARD))?;
        }
        read_files(lease, read)
    }
}

fn read_files(
    lease: &BlobLease,
    read: impl FnOnce(&BlobFiles) -> io::Result<()>,
) -> io::Result<()> {
    let blob = lease.blob();
    let outboard = if blob.size > BLOCK_BYTES {
        Some(File::open(lease.path().with_extension(OUTBOARD))?)
    } else {
        None
    };
    read(&BlobFiles {
        blob,
        content: File::open(lease.path())?,
        outboard,
    })
}

/// Returns whether a blob is complete, and unchanged since its last verification. Does not block.
pub(super) fn is_verified(lease: &BlobLease) -> bool {
    // Copy the stamp and release the lock immediately, so that `try_lock` rarely fails for
    // concurrent tasks with the same input.
    let verified = lease
        .stored
        .verified
        .try_lock()
        .and_then(|verified| *verified);
    lease.is_complete() && is_current(lease, &verified)
}

fn is_current(lease: &BlobLease, verified: &Option<Stamp>) -> bool {
    verified.is_some() && stamp(lease.path()).ok() == *verified
}

/// Returns the blobs that may not be on disk yet, each once and with its current stamp.
fn unsynced(leases: &[BlobLease]) -> io::Result<BTreeMap<&Path, (&BlobLease, Stamp)>> {
    let mut unsynced = BTreeMap::new();
    let distinct: BTreeMap<_, _> = leases
        .iter()
        .map(|lease| ((lease.owner(), lease.blob()), lease))
        .collect();
    for lease in distinct.into_values() {
        let current = stamp(lease.path())?;
        if *lease.stored.synced.lock() != Some(current) {
            unsynced.insert(lease.path(), (lease, current));
        }
    }
    Ok(unsynced)
}

#[cfg(test)]
mod tests {
    use mesh30k_platform::disk::SEPARATE_SYNCS_MAX;
    use mesh30k_runtime::telemetry::Metrics;

    use super::*;
    use crate::store::Capacity;

    #[test]
    fn blob_is_synced_again_only_after_a_change() {
        for count in [1, SEPARATE_SYNCS_MAX + 1] {
            let dir = tempfile::tempdir().unwrap();
            let capacity = Capacity {
                quota_bytes: 1 << 30,
                is_quota_soft: false,
                disk_reserve_bytes: 0,
            };
            let store = Store::open(
                dir.path(),
                NodeId(1),
                capacity,
                Metrics::new().unwrap().blobs,
            )
            .unwrap();
            let put = |number: usize| store.put(NodeId(1), &number.to_le_bytes()).unwrap();
            let leases: Vec<BlobLease> = (0..count).chain([0]).map(put).collect();
            assert_eq!(unsynced(&leases).unwrap().len(), count);
            store.sync(&leases).unwrap();
            assert!(unsynced(&leases).unwrap().is_empty());
            fs::write(leases[0].path(), "edited").unwrap();
            assert_eq!(unsynced(&leases).unwrap().len(), 1);
        }
    }
}
