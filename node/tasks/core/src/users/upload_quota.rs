//! The storage quota of one token.
//!
//! A blob counts only while the blob store must keep it, so a person never has to delete anything.
//! The store does not report when a blob becomes evictable. The quota therefore keeps an upper
//! bound, and recounts only when that bound reaches the limit.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_types::blob::BlobRef;

/// Accepted tasks continue until their token uses this many times its limit.
const HARD_LIMIT_FACTOR: u64 = 2;

/// What a quota needs to know about the blob store.
pub trait Storage {
    /// Returns the space that a blob takes, including overhead.
    fn stored_bytes(&self, blob: &BlobRef) -> u64;
    /// Returns whether the store has a blob and may not evict it.
    fn is_protected(&self, blob: &BlobRef) -> bool;
}

/// A request that does not fit a token's storage limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this token needs {needed_bytes} bytes for its uploads, the inputs of its unfinished tasks and \
     its unread outputs, but its limit is {limit_bytes}; read outputs with `mesh30k task result`, \
     wait for tasks to end (an unused upload counts for an hour), or ask the node's owner for a \
     token with a larger --storage"
)]
pub struct QuotaExceeded {
    pub needed_bytes: u64,
    pub limit_bytes: u64,
}

/// The space that one token uses.
#[derive(Debug, Default)]
pub struct UploadQuota {
    /// The blobs that may still be protected, with their stored bytes.
    counted: BTreeMap<BlobRef, u64>,
    /// The bytes of `counted` and of all reservations.
    used_bytes: u64,
}

impl UploadQuota {
    /// Reserves space for an upload in progress.
    ///
    /// # Errors
    /// Fails, and reserves nothing, if the token would exceed `limit_bytes`.
    pub fn reserve(
        &mut self,
        bytes: u64,
        limit_bytes: u64,
        storage: &impl Storage,
    ) -> Result<(), QuotaExceeded> {
        self.make_room(|_| bytes, limit_bytes, storage)?;
        self.used_bytes = self.used_bytes.saturating_add(bytes);
        Ok(())
    }

    /// Returns reserved space.
    pub const fn release(&mut self, bytes: u64) {
        self.used_bytes = self.used_bytes.saturating_sub(bytes);
    }

    /// Checks that `blobs` fit beside those that already count. A blob counts once, however many
    /// tasks use it.
    ///
    /// # Errors
    /// Fails if the token would exceed `limit_bytes`.
    pub fn check(
        &mut self,
        blobs: &BTreeSet<BlobRef>,
        limit_bytes: u64,
        storage: &impl Storage,
    ) -> Result<(), QuotaExceeded> {
        let added_bytes = |quota: &Self| {
            let added = blobs
                .iter()
                .filter(|blob| !quota.counted.contains_key(blob));
            added
                .map(|blob| storage.stored_bytes(blob))
                .fold(0, u64::saturating_add)
        };
        self.make_room(added_bytes, limit_bytes, storage)
    }

    /// Checks that another part of an accepted task may start. The size of an output is not known
    /// in advance, so `limit_bytes` is a soft limit, which refuses only new uploads and tasks.
    ///
    /// # Errors
    /// Fails if the token exceeds the hard limit.
    pub fn check_hard_limit(
        &mut self,
        limit_bytes: u64,
        storage: &impl Storage,
    ) -> Result<(), QuotaExceeded> {
        let room = self.make_room(
            |_| 0,
            limit_bytes.saturating_mul(HARD_LIMIT_FACTOR),
            storage,
        );
        room.map_err(|exceeded| QuotaExceeded {
            limit_bytes,
            ..exceeded
        })
    }

    pub const fn is_unused(&self) -> bool {
        self.used_bytes == 0
    }

    /// Counts a blob for as long as it is protected.
    pub fn count(&mut self, blob: BlobRef, storage: &impl Storage) {
        let bytes = storage.stored_bytes(&blob);
        if self.counted.insert(blob, bytes).is_none() {
            self.used_bytes = self.used_bytes.saturating_add(bytes);
        }
    }

    /// Stops counting the blobs that are no longer protected.
    pub fn refresh(&mut self, storage: &impl Storage) {
        self.counted.retain(|blob, bytes| {
            let is_protected = storage.is_protected(blob);
            if !is_protected {
                self.used_bytes = self.used_bytes.saturating_sub(*bytes);
            }
            is_protected
        });
    }

    fn make_room(
        &mut self,
        added_bytes: impl Fn(&Self) -> u64,
        limit_bytes: u64,
        storage: &impl Storage,
    ) -> Result<(), QuotaExceeded> {
        if self.used_bytes.saturating_add(added_bytes(self)) <= limit_bytes {
            return Ok(());
        }
        self.refresh(storage);
        let needed_bytes = self.used_bytes.saturating_add(added_bytes(self));
        if needed_bytes <= limit_bytes {
            Ok(())
        } else {
            Err(QuotaExceeded {
                needed_bytes,
                limit_bytes,
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LIMIT_BYTES: u64 = 20;

    struct Protected(BTreeSet<BlobRef>);

    impl Storage for Protected {
        fn stored_bytes(&self, blob: &BlobRef) -> u64 {
            blob.size
        }

        fn is_protected(&self, blob: &BlobRef) -> bool {
            self.0.contains(blob)
        }
    }

    #[test]
    fn outputs_refuse_new_tasks_before_they_stop_accepted_ones() {
        let [first, second] = [1, 2].map(|byte| BlobRef::of(&[byte; 30]));
        let mut storage = Protected(BTreeSet::from([first, second]));
        let mut quota = UploadQuota::default();
        quota.count(first, &storage);
        quota.count(second, &storage);
        quota.check_hard_limit(LIMIT_BYTES, &storage).unwrap_err();
        storage.0.remove(&first);
        quota.check_hard_limit(LIMIT_BYTES, &storage).unwrap();
        quota
            .check(&BTreeSet::new(), LIMIT_BYTES, &storage)
            .unwrap_err();
    }

    proptest! {
        #[test]
        fn blob_is_admitted_exactly_if_it_fits(
            reserved_bytes in 0..LIMIT_BYTES,
            steps in prop::collection::vec((1..12_usize, 1..12_u64), 0..60),
        ) {
            let mut quota = UploadQuota::default();
            let mut storage = Protected(BTreeSet::new());
            quota.reserve(LIMIT_BYTES, LIMIT_BYTES, &storage).unwrap();
            prop_assert!(quota.reserve(1, LIMIT_BYTES, &storage).is_err());
            quota.release(LIMIT_BYTES - reserved_bytes);
            for (added_size, ended_size) in steps {
                let blob = BlobRef::of(&vec![0; added_size]);
                let added = BTreeSet::from([blob]);
                let needed_bytes: u64 = storage.0.union(&added).map(|blob| blob.size).sum();
                let fits = needed_bytes + reserved_bytes <= LIMIT_BYTES;
                prop_assert_eq!(quota.check(&added, LIMIT_BYTES, &storage).is_ok(), fits);
                if fits {
                    storage.0.insert(blob);
                    quota.count(blob, &storage);
                }
                storage.0.retain(|blob| blob.size != ended_size);
            }
        }
    }
}
