//! Measures a part's caches, and records their sizes for the node.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;

use super::log::Log;
use crate::linux::limits::disk::{Usage, Walk};
use crate::protocol::{CacheQuota, HostLink, Launch};

/// The size of a part's caches.
#[derive(Default)]
pub(crate) struct CacheUsage {
    pub(crate) total: Usage,
    /// The usage above the quota. It counts against the part's own limit.
    pub(crate) excess: Usage,
    pub(crate) has_gaps: bool,
}

impl CacheUsage {
    pub(crate) fn measure(launch: &Launch) -> Self {
        let mut usage = Self::default();
        for (link, quota) in caches(launch) {
            let walk = measure(link, quota);
            let bytes = walk.usage.allocated_bytes().saturating_sub(quota.bytes);
            usage.total = usage.total.plus(walk.usage);
            usage.excess = usage.excess.plus(Usage { bytes, entries: 0 });
            usage.has_gaps |= walk.has_gaps;
        }
        usage
    }
}

/// Returns the size of the caches at their last measurement.
pub(super) fn recorded(launch: &Launch) -> Usage {
    let sizes = caches(launch)
        .filter_map(|(_, quota)| <[u8; 8]>::try_from(fs::read(&*quota.marker).ok()?).ok());
    Usage {
        bytes: sizes.map(u64::from_le_bytes).fold(0, u64::saturating_add),
        entries: 0,
    }
}

/// Measures the caches after a part, and appends a warning to `stderr` for each full one.
pub(crate) fn measure_and_warn(launch: &Launch, stderr: &mut Log) -> io::Result<()> {
    for (link, quota) in caches(launch) {
        let bytes = measure(link, quota).usage.allocated_bytes();
        if bytes > quota.bytes {
            let warning = format!(
                "mesh30k: the cache {} is full, so the host will empty it: it has {} MiB, but the \
                 limit is {} MiB; store less in it, or ask the host's owner to raise \
                 native.caches_mib\n",
                link.wanted.name,
                bytes.div_ceil(1 << 20),
                quota.bytes >> 20
            );
            stderr.append(warning.as_bytes())?;
        }
    }
    Ok(())
}

fn caches(launch: &Launch) -> impl Iterator<Item = (&HostLink, &CacheQuota)> {
    launch
        .links
        .iter()
        .filter_map(|link| Some((link, link.quota.as_ref()?)))
}

fn measure(link: &HostLink, quota: &CacheQuota) -> Walk {
    let walk = Walk::of(std::slice::from_ref(&link.target.0));
    // If a directory of the cache is unreadable, count the cache as full.
    let bytes = walk
        .usage
        .allocated_bytes()
        .saturating_add(if walk.has_gaps { quota.bytes } else { 0 });
    // Ignore a failure, so that the part does not lose its result. The marker is gone if the owner
    // has deleted the cache.
    drop(
        File::options()
            .write(true)
            .open(&*quota.marker)
            .and_then(|file| file.write_all_at(&bytes.to_le_bytes(), 0)),
    );
    walk
}
