//! Quota accounting and least-recently-used (LRU) eviction, without I/O.
//!
//! The limits are nested. One foreign owner may use half of the quota, and all foreign owners
//! together three quarters. An owner that exceeds a limit evicts only blobs that count towards that
//! limit. A download that this node's own user has asked for is limited only by the whole quota,
//! because it becomes one of this node's blobs.
//!
//! A download is charged only for the bytes received so far, so merely claiming a large size evicts
//! nothing. A result that is waiting for its requester is exempt from all limits.
//!
//! A *soft* quota never rejects a blob, so inputs are limited only by the disk. It limits only
//! unused blobs, which [`Index::surplus`] periodically selects for eviction.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_types::blob::BlobRef;

use super::results::ExemptBytes;
use crate::error::BlobError;

/// The least that a blob counts towards the quota, in bytes. This bounds the number of files and
/// the size of the index.
const BLOB_BYTES_MIN: u64 = 32 << 10;

/// A blob and its owner.
pub(super) type Key = (NodeId, BlobRef);

/// Returns how much of the quota a blob of `size` bytes uses, including its outboard.
pub fn quota_bytes(size: u64) -> u64 {
    size.saturating_add(size / 256).max(BLOB_BYTES_MIN)
}

struct Entry<T> {
    /// Any other reference to the value is a lease.
    value: Arc<T>,
    /// How much of the quota the entry uses.
    bytes: u64,
    last_use: u64,
    protected_until_ms: u64,
    kept_until_ms: u64,
}

/// A request for space.
#[derive(Clone, Copy, Debug)]
pub(super) struct Demand {
    pub(super) owner: NodeId,
    /// The quota to make available, in bytes.
    pub(super) bytes: u64,
    /// The size of the whole quota, in bytes.
    pub(super) quota_bytes: u64,
    /// The space that must be freed because the disk is almost full, in bytes.
    pub(super) disk_deficit_bytes: u64,
}

/// All stored blobs, ordered by key and by last use.
pub(super) struct Index<T> {
    pub(super) exempt: ExemptBytes,
    /// The size of the quota if it is soft.
    pub(super) soft_quota_bytes: Option<u64>,
    me: NodeId,
    entries: BTreeMap<Key, Entry<T>>,
    by_use: BTreeMap<u64, Key>,
    /// The entries that are being downloaded, and do not count with their whole size yet.
    downloads: BTreeSet<Key>,
    uses: u64,
    bytes_by_owner: BTreeMap<NodeId, u64>,
    bytes: u64,
}

impl<T> Index<T> {
    pub(super) fn new(me: NodeId) -> Self {
        Self {
            exempt: ExemptBytes::default(),
            soft_quota_bytes: None,
            me,
            entries: BTreeMap::new(),
            by_use: BTreeMap::new(),
            downloads: BTreeSet::new(),
            uses: 0,
            bytes_by_owner: BTreeMap::new(),
            bytes: 0,
        }
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns an entry and marks it as the most recently used.
    pub(super) fn touch(&mut self, key: &Key) -> Option<Arc<T>> {
        let entry = self.entries.get_mut(key)?;
        self.uses += 1;
        self.by_use
            .remove(&std::mem::replace(&mut entry.last_use, self.uses));
        self.by_use.insert(self.uses, *key);
        Some(Arc::clone(&entry.value))
    }

    /// Adds an entry that uses none of the quota yet. Keeps an existing entry.
    pub(super) fn insert(&mut self, key: Key, value: T) -> Arc<T> {
        self.touch(&key).unwrap_or_else(|| {
            let value = Arc::new(value);
            self.uses += 1;
            self.entries.insert(
                key,
                Entry {
                    value: Arc::clone(&value),
                    bytes: 0,
                    last_use: self.uses,
                    protected_until_ms: 0,
                    kept_until_ms: 0,
                },
            );
            self.by_use.insert(self.uses, key);
            value
        })
    }

    /// Returns how much of the quota an entry uses.
    pub(super) fn counted_bytes(&self, key: &Key) -> u64 {
        self.entries.get(key).map_or(0, |entry| entry.bytes)
    }

    /// Returns how much more of the quota a blob will use when it is complete.
    pub(super) fn uncounted_bytes(&self, key: &Key) -> u64 {
        quota_bytes(key.1.size) - self.counted_bytes(key)
    }

    /// Counts `size` more bytes of an entry's content, up to its whole size. Does not check the
    /// quota.
    pub(super) fn count(&mut self, key: &Key, size: u64) {
        let uncounted_bytes = self.uncounted_bytes(key);
        let added_bytes = quota_bytes(size).min(uncounted_bytes);
        let Some(entry) = self.entries.get_mut(key) else {
            return;
        };
        entry.bytes += added_bytes;
        *self.bytes_by_owner.entry(key.0).or_default() += added_bytes;
        self.bytes += added_bytes;
        if added_bytes == uncounted_bytes {
            self.downloads.remove(key);
        }
    }

    pub(super) fn begin_download(&mut self, key: Key) {
        self.downloads.insert(key);
    }

    /// Stops tracking downloads that are no longer leased. Returns those that received no data,
    /// which the caller must remove because they use no quota and would otherwise accumulate.
    pub(super) fn end_abandoned_downloads(&mut self) -> Vec<Key> {
        let downloads = std::mem::take(&mut self.downloads);
        let (running, abandoned): (BTreeSet<Key>, BTreeSet<Key>) =
            downloads.into_iter().partition(|key| self.is_leased(key));
        self.downloads = running;
        abandoned
            .into_iter()
            .filter(|key| self.counted_bytes(key) == 0)
            .collect()
    }

    /// Returns how much more of the quota these blobs and their owner's other downloads will use.
    pub(super) fn awaited_bytes(&self, owner: NodeId, keys: &BTreeSet<Key>) -> u64 {
        self.downloads
            .union(keys)
            .filter(|key| key.0 == owner)
            .map(|key| self.uncounted_bytes(key))
            .fold(0, u64::saturating_add)
    }

    /// Protects an entry from eviction until the given time, replacing any earlier grace period.
    pub(super) fn protect(&mut self, key: &Key, until_ms: u64) {
        if let Some(entry) = self.entries.get_mut(key) {
            entry.protected_until_ms = until_ms;
        }
    }

    /// Marks an entry as kept until `until_ms`. A kept entry is evicted only as a last resort when
    /// the quota is full, and never just because the disk is full.
    pub(super) fn keep(&mut self, key: &Key, until_ms: u64) {
        if let Some(entry) = self.entries.get_mut(key) {
            entry.kept_until_ms = until_ms;
        }
    }

    /// Returns the end of an entry's grace period, or `None` if there is no such entry.
    pub(super) fn protected_until_ms(&self, key: &Key) -> Option<u64> {
        self.entries.get(key).map(|entry| entry.protected_until_ms)
    }

    pub(super) fn is_leased(&self, key: &Key) -> bool {
        self.entries
            .get(key)
            .is_some_and(|entry| Arc::strong_count(&entry.value) > 1)
    }

    pub(super) fn remove(&mut self, key: &Key) -> Option<Arc<T>> {
        let entry = self.entries.remove(key)?;
        self.by_use.remove(&entry.last_use);
        *self.bytes_by_owner.entry(key.0).or_default() -= entry.bytes;
        self.bytes -= entry.bytes;
        self.downloads.remove(key);
        Some(entry.value)
    }

    /// Returns an owner's entries in the order of their hashes, starting at `hash`.
    pub(super) fn starting_at(&self, owner: NodeId, hash: Hash) -> impl Iterator<Item = &T> {
        let entries = self.entries.range((owner, BlobRef { hash, size: 0 })..);
        entries
            .take_while(move |(key, _)| key.0 == owner)
            .map(|(_, entry)| &*entry.value)
    }

    /// Returns the keys of all other owners' entries, ordered by owner.
    pub(super) fn foreign(&self) -> impl Iterator<Item = &Key> {
        self.entries.keys().filter(|key| key.0 != self.me)
    }

    /// Returns all entries, the most recently used first.
    pub(super) fn newest(&self) -> impl Iterator<Item = &T> {
        self.by_use
            .values()
            .rev()
            .filter_map(|key| Some(&*self.entries.get(key)?.value))
    }

    /// Selects the unused entries that exceed a soft quota.
    ///
    /// Unused entries may always occupy a quarter of the quota. Going from newest to oldest, each
    /// one is kept if it still fits, so one large input does not displace all others. Other owners'
    /// entries may use three quarters of that space.
    pub(super) fn surplus(&self, now_ms: u64) -> BTreeSet<Key> {
        let mut surplus = BTreeSet::new();
        let Some(quota) = self.soft_quota_bytes.filter(|quota| self.bytes > *quota) else {
            return surplus;
        };

        let newest = self
            .by_use
            .values()
            .rev()
            .filter_map(|key| self.entries.get_key_value(key));
        let unused: Vec<_> = newest
            .filter(|(key, entry)| {
                !self.is_leased(key) && entry.protected_until_ms.max(entry.kept_until_ms) <= now_ms
            })
            .collect();

        let needed_bytes = self.bytes - unused.iter().map(|(_, entry)| entry.bytes).sum::<u64>();
        let mut room_bytes = quota.saturating_sub(needed_bytes).max(quota / 4);
        let mut foreign_room_bytes = room_bytes / 4 * 3;
        for (key, entry) in unused {
            let foreign_bytes = if key.0 == self.me { 0 } else { entry.bytes };
            if entry.bytes <= room_bytes && foreign_bytes <= foreign_room_bytes {
                room_bytes -= entry.bytes;
                foreign_room_bytes -= foreign_bytes;
            } else {
                surplus.insert(*key);
            }
        }
        surplus
    }

    /// Selects the entries to evict, and returns them with an error if evicting them is not enough.
    pub(super) fn victims(
        &mut self,
        now_ms: u64,
        demand: Demand,
    ) -> (BTreeSet<Key>, Result<(), BlobError>) {
        let Demand {
            owner,
            bytes,
            quota_bytes: quota,
            disk_deficit_bytes,
        } = demand;

        let me = self.me;
        let stored_by = |owner| self.bytes_by_owner.get(&owner).copied().unwrap_or_default();
        let used_by = |owner| stored_by(owner).saturating_sub(self.exempt.of(owner));
        let used_bytes = self.bytes.saturating_sub(self.exempt.total());

        // Each limit is the excess in bytes, the error if it remains, and the owners whose blobs
        // may be evicted for it. One other owner may use half of the quota, and all other owners
        // three quarters. Then come the whole quota and the disk.
        let limit = |used: u64, limit_bytes| {
            (
                used.saturating_add(bytes).saturating_sub(limit_bytes),
                BlobError::Full { bytes, limit_bytes },
            )
        };
        let limits: [(_, &dyn Fn(NodeId) -> bool); 4] = [
            (limit(used_by(owner), quota / 2), &|of| of == owner),
            (
                limit(used_bytes.saturating_sub(used_by(me)), quota / 4 * 3),
                &|of| of != me,
            ),
            (limit(used_bytes, quota), &|_| true),
            ((disk_deficit_bytes, BlobError::DiskFull), &|_| true),
        ];

        // The first two limits do not apply to this node, and a soft quota leaves only the disk.
        let first_limit = match self.soft_quota_bytes {
            Some(_) => 3,
            None if owner == me => 2,
            None => 0,
        };
        let overdraft_bytes = self
            .soft_quota_bytes
            .map_or(0, |quota| used_bytes.saturating_sub(quota));

        let mut victims = BTreeSet::new();
        let mut skipped = Vec::new();
        let mut freed = 0;
        let mut result = Ok(());
        for ((excess, error), applies_to) in limits.into_iter().skip(first_limit) {
            let mut candidates = self.by_use.values().filter(|key| applies_to(key.0));
            let mut last_resort = Vec::new();
            while freed < excess
                && let Some(key) = candidates.next()
            {
                if self.is_leased(key) {
                    skipped.push(*key);
                } else if let Some(entry) = self
                    .entries
                    .get(key)
                    .filter(|entry| entry.protected_until_ms <= now_ms)
                {
                    if entry.kept_until_ms > now_ms {
                        last_resort.push(*key);
                    } else if victims.insert(*key) {
                        freed += entry.bytes;
                    }
                }
            }

            // Entries that are meant to be kept go last, and only if the others were not enough.
            for key in last_resort {
                let is_over_quota = error != BlobError::DiskFull || freed < overdraft_bytes;
                if freed < excess && is_over_quota && victims.insert(key) {
                    freed += self.counted_bytes(&key);
                } else {
                    skipped.push(key);
                }
            }

            if freed < excess {
                result = result.and(Err(error));
            }
        }

        // These entries are in use. Moving them to the end also saves the next search from visiting
        // them.
        for key in &skipped {
            self.touch(key);
        }
        (victims, result)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ME: NodeId = NodeId(1);
    const QUOTA: u64 = 8 * BLOB_BYTES_MIN;

    fn key(owner: u64, name: u8, size: u64) -> Key {
        (
            NodeId(owner),
            BlobRef {
                hash: Hash([name; 32]),
                size,
            },
        )
    }

    /// Adds an entry as the store does, and returns its lease.
    fn add(index: &mut Index<Key>, now_ms: u64, key: Key) -> Result<Arc<Key>, BlobError> {
        let demand = Demand {
            owner: key.0,
            bytes: quota_bytes(key.1.size),
            quota_bytes: QUOTA,
            disk_deficit_bytes: 0,
        };
        let (victims, result) = index.victims(now_ms, demand);
        result?;
        for victim in &victims {
            index.remove(victim);
        }
        let lease = index.insert(key, key);
        index.count(&key, key.1.size);
        Ok(lease)
    }

    #[test]
    fn evicts_the_least_recently_used_entry_that_is_not_protected() {
        let mut index = Index::new(ME);
        for name in 0..8 {
            let _ = add(&mut index, 0, key(1, name, 1));
        }
        index.touch(&key(1, 0, 1));
        index.protect(&key(1, 1, 1), 10);
        for (now_ms, name, evicted) in [(9, 8, 2), (10, 9, 1)] {
            add(&mut index, now_ms, key(1, name, 1)).unwrap();
            assert!(index.newest().count() == 8 && index.touch(&key(1, evicted, 1)).is_none());
        }
    }

    #[test]
    fn flooding_owner_evicts_only_its_own_blobs() {
        let mut index = Index::new(ME);
        let others = [key(1, 0, 1), key(2, 0, 1)];
        let flood = (0..100).map(|name| key(3, name, 1));
        for key in others.into_iter().chain(flood) {
            add(&mut index, 0, key).unwrap();
        }
        assert!(others.iter().all(|key| index.touch(key).is_some()));
    }

    #[test]
    fn kept_entry_survives_a_full_disk_and_yields_last_to_the_quota() {
        let mut index = Index::new(ME);
        let [kept, cached] = [0, 1].map(|name| *add(&mut index, 0, key(1, name, 1)).unwrap());
        index.keep(&kept, 10);
        let mut victims = |now_ms, bytes, disk_deficit_bytes| {
            let demand = Demand {
                owner: ME,
                bytes,
                quota_bytes: QUOTA,
                disk_deficit_bytes,
            };
            Vec::from_iter(index.victims(now_ms, demand).0)
        };
        assert_eq!(victims(9, QUOTA - BLOB_BYTES_MIN, 0), [cached]);
        assert_eq!(victims(9, QUOTA, 0), [kept, cached]);
        assert_eq!(victims(9, 0, u64::MAX), [cached]);
        assert_eq!(victims(10, 0, u64::MAX), [kept, cached]);
    }

    #[test]
    fn soft_quota_takes_a_large_input_and_evicts_it_first() {
        let mut index = Index::new(ME);
        index.soft_quota_bytes = Some(QUOTA);
        add(&mut index, 0, key(1, 0, 1)).unwrap();
        let large = key(2, 1, 10 * QUOTA);
        let lease = add(&mut index, 0, large).unwrap();
        assert!(index.surplus(0).is_empty());
        drop(lease);
        index.keep(&large, 10);
        assert!(index.surplus(9).is_empty());
        let full_disk = Demand {
            owner: ME,
            bytes: 0,
            quota_bytes: QUOTA,
            disk_deficit_bytes: QUOTA,
        };
        assert!(index.victims(9, full_disk).0.contains(&large));
        assert_eq!(Vec::from_iter(index.surplus(10)), [large]);
    }

    proptest! {
        #[test]
        fn limits_hold_and_leased_entries_stay(steps in prop::collection::vec((1..5_u64, 0..QUOTA / 2, 0..4), 0..60)) {
            let mut index = Index::new(ME);
            let mut leases = Vec::new();
            for (name, (owner, size, dice)) in (0..).zip(steps) {
                leases.extend(add(&mut index, 0, key(owner, name, size)).ok().filter(|_| dice == 0));
                let used = |of: &dyn Fn(NodeId) -> bool| -> u64 {
                    index.newest().filter(|key| of(key.0)).map(|key| quota_bytes(key.1.size)).sum()
                };
                prop_assert!(used(&|_| true) == index.bytes() && index.bytes() <= QUOTA);
                prop_assert!(used(&|of| of != ME) <= QUOTA / 4 * 3);
                prop_assert!((2..5).all(|owner| used(&|of| of.0 == owner) <= QUOTA / 2));
                prop_assert!(leases.iter().all(|lease| index.is_leased(lease)));
            }
        }
    }
}
