//! Group commit of many small files.
//!
//! Each `fsync` waits for the disk. A single `syncfs` waits only once for all files, but also
//! flushes other programs' dirty pages. The choice therefore depends on how much dirty data the
//! machine has.

use std::io;
use std::path::Path;

use mesh30k_platform::disk::{SEPARATE_SYNCS_MAX, sync_files};

/// Up to this many files are always synced one by one.
const FEW_FILES: usize = 4;
/// Amount of unrelated dirty data that `syncfs` may flush for each `fsync` that it replaces.
/// Writing this much takes about as long as one `fsync`.
const DIRTY_BYTES_PER_FILE: u64 = 1 << 20;

/// Like [`sync_files`], but chooses the faster way for the number of files and the machine's
/// pending writes.
pub fn sync_group(root: &Path, files: &[impl AsRef<Path>]) -> io::Result<()> {
    let worthwhile_bytes = DIRTY_BYTES_PER_FILE.saturating_mul(files.len() as u64);
    // A `syncfs` error may concern unrelated files, so on failure fall back to per-file syncs.
    if files.len() > FEW_FILES
        && dirty_bytes().is_some_and(|dirty| dirty <= worthwhile_bytes)
        && sync_file_system(root).is_ok()
    {
        return Ok(());
    }

    for batch in files.chunks(SEPARATE_SYNCS_MAX) {
        if batch.len() > FEW_FILES {
            for file in batch {
                // This is only a hint. Any real failure is reported by the sync below.
                let _ = start_writing(file.as_ref());
            }
        }
        sync_files(root, batch)?;
    }
    Ok(())
}

/// Returns the amount of unwritten data in the machine's page cache, if it is available.
fn dirty_bytes() -> Option<u64> {
    parse_dirty_bytes(&std::fs::read_to_string("/proc/meminfo").ok()?)
}

fn parse_dirty_bytes(meminfo: &str) -> Option<u64> {
    let kib = |name: &str| {
        let value = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
        value.split_whitespace().next()?.parse::<u64>().ok()
    };
    Some(
        kib("Dirty:")?
            .saturating_add(kib("Writeback:")?)
            .saturating_mul(1 << 10),
    )
}

#[cfg(target_os = "linux")]
fn sync_file_system(root: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(std::fs::File::open(root)?)?)
}

/// Starts the writeback of a small file without waiting, so that the following syncs share one
/// journal commit.
#[cfg(target_os = "linux")]
fn start_writing(path: &Path) -> io::Result<()> {
    let bytes = std::num::NonZeroU64::new(DIRTY_BYTES_PER_FILE);
    Ok(rustix::fs::fadvise(
        std::fs::File::open(path)?,
        0,
        bytes,
        rustix::fs::Advice::DontNeed,
    )?)
}

#[cfg(not(target_os = "linux"))]
fn sync_file_system(_: &Path) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(not(target_os = "linux"))]
fn start_writing(_: &Path) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pending_writes_include_those_in_progress() {
        assert_eq!(
            parse_dirty_bytes("WritebackTmp: 9 kB\nDirty:   2 kB\nWriteback:  1 kB\n"),
            Some(3 << 10)
        );
        assert_eq!(parse_dirty_bytes("Dirty: 2 kB\n"), None);
    }
}
