//! The writable caches of jobs, under one quota with LRU eviction.
//!
//! The node never walks a cache, because a job may be running in it. Helpers write its size into
//! its marker. A cache that outgrows the quota stops no job. It takes no further parts, and is
//! deleted when its last part ends.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use mesh30k_ledger::types::Hash;
use mesh30k_types::failure::Failure;
use mesh30k_types::host_dir::HostDir;

use super::{Cache, Entry, PREFIX, Prefix, discard, marker_path};
use crate::part_dir::{disk_headroom_bytes, grant_access};
use crate::protocol::{CacheQuota, HostLink, HostPath};

/// Maximum number of caches, unless more are in use.
const CACHES_MAX: usize = 256;
const INODE_HEADROOM: u64 = 8_192;

/// The caches of all people on this host. Clones share the same state.
#[derive(Clone)]
pub struct Caches(Arc<Cache>);

/// Keeps a cache from being evicted.
pub struct CacheLease {
    pub link: HostLink,
    _prefix: Prefix,
}

impl Caches {
    /// Opens the caches in `dir`. Blocks.
    pub fn open(dir: &Path, quota_bytes: u64) -> io::Result<Self> {
        // Open without a quota, because `trim` chooses better victims than plain LRU order.
        let caches = Self(Arc::new(Cache {
            quota_bytes,
            ..Cache::open(dir, u64::MAX)?
        }));
        caches.trim();
        Ok(caches)
    }

    /// Leases a cache of `person`, and creates it if necessary. Blocks.
    ///
    /// # Errors
    /// Returns `Unavailable` while other parts keep the cache above the quota.
    pub fn lease(&self, person: Hash, wanted: HostDir) -> Result<CacheLease, Failure> {
        self.trim();
        let cache = &self.0;
        let key = Hash::derive(
            "mesh30k job cache v1",
            &[person.as_bytes(), wanted.name.to_string().as_bytes()],
        );
        let path = cache.entry_dir(key).join(PREFIX);
        let marker = marker_path(&cache.dir, key);

        let mut state = cache.state();
        let entry = match state.ready.iter().position(|entry| entry.key == key) {
            Some(position) => state.ready.remove(position),
            None => Entry {
                key,
                prefix: Prefix(Arc::new(path.clone())),
                bytes: 0,
            },
        };
        let prefix = entry.prefix.clone();
        let bytes = entry.bytes;
        state.ready.push(entry);

        if bytes > cache.quota_bytes {
            return Err(Failure::unavailable(format!(
                "the cache {} is full: it has {} MiB, but native.caches_mib is {}; the host \
                 empties it when the parts that use it have ended, so wait, or give --cache \
                 another name",
                wanted.name,
                bytes.div_ceil(1 << 20),
                cache.quota_bytes >> 20
            )));
        }

        // The owner may have deleted the files, and a job may have removed the permissions.
        fs::create_dir_all(&path)?;
        grant_access(&path)?;
        if !marker.exists() {
            fs::write(&marker, 0_u64.to_le_bytes())?;
        }
        drop(state);

        let quota = Some(CacheQuota {
            bytes: cache.quota_bytes,
            marker: HostPath(marker),
        });
        Ok(CacheLease {
            link: HostLink {
                quota,
                ..HostLink::read_only(wanted, &path)?
            },
            _prefix: prefix,
        })
    }

    /// Returns how much of the quota the caches leave unused.
    pub fn spare_bytes(&self) -> u64 {
        let state = self.0.state();
        let sizes = state.ready.iter().map(|entry| entry.bytes);
        sizes.fold(self.0.quota_bytes, u64::saturating_sub)
    }

    /// Evicts unused caches until the rest fits the quota and the disk. Blocks.
    pub fn trim(&self) {
        let cache = &self.0;
        let disk_deficit_bytes = rustix::fs::statvfs(&cache.dir).map_or(0, |disk| {
            if disk.f_files > 0 && disk.f_favail < INODE_HEADROOM {
                return u64::MAX;
            }
            disk_headroom_bytes(&disk).saturating_sub(disk.f_bavail.saturating_mul(disk.f_frsize))
        });

        let mut state = cache.state();
        for entry in &mut state.ready {
            if let Ok(Ok(size)) =
                fs::read(marker_path(&cache.dir, entry.key)).map(<[u8; 8]>::try_from)
            {
                entry.bytes = u64::from_le_bytes(size);
            }
        }

        let victims = victims(&state.ready, cache.quota_bytes, disk_deficit_bytes);
        let evicted: Vec<_> = victims
            .into_iter()
            .map(|key| cache.evict(&mut state, key))
            .collect();
        drop(state);

        for result in evicted {
            match result {
                Ok(path) => discard(&path),
                Err(error) => tracing::warn!(%error, "cannot evict a cache"),
            }
        }
    }
}

/// Selects the unused entries to evict. An entry that exceeds the whole quota is evicted anyway, so
/// it does not cause the eviction of others.
fn victims(oldest_first: &[Entry], quota_bytes: u64, disk_deficit_bytes: u64) -> Vec<Hash> {
    let is_unused = |entry: &&Entry| Arc::strong_count(&entry.prefix.0) == 1;
    let total = |entries: &[&Entry]| {
        entries
            .iter()
            .map(|entry| entry.bytes)
            .fold(0, u64::saturating_add)
    };

    let (mut victims, fitting): (Vec<_>, Vec<_>) = oldest_first
        .iter()
        .partition(|entry| entry.bytes > quota_bytes);
    victims.retain(is_unused);

    let mut excess_bytes = total(&fitting)
        .saturating_sub(quota_bytes)
        .max(disk_deficit_bytes.saturating_sub(total(&victims)));
    for entry in fitting.into_iter().filter(is_unused) {
        if excess_bytes > 0 || oldest_first.len() - victims.len() > CACHES_MAX {
            excess_bytes = excess_bytes.saturating_sub(entry.bytes);
            victims.push(entry);
        }
    }
    victims.into_iter().map(|entry| entry.key).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_unused_caches_give_way() {
        let entry = |bytes: u8| Entry {
            key: Hash([bytes; 32]),
            prefix: Prefix(Arc::default()),
            bytes: bytes.into(),
        };
        let entries = [1, 2, 3, 50].map(entry);
        let _in_use = entries[0].prefix.clone();
        let sizes = |quota, deficit| {
            Vec::from_iter(victims(&entries, quota, deficit).iter().map(|key| key.0[0]))
        };
        assert!(sizes(56, 0).is_empty());
        assert_eq!(sizes(55, 0), [2]);
        assert_eq!(sizes(6, 0), [50]);
        assert_eq!(sizes(56, 3), [2, 3]);
    }
}
