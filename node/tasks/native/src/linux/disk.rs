//! Measures what a part has written, and keeps a reserve free on the node's disk.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use mesh30k_types::failure::Failure;
use rustix::fs::{Mode, OFlags};

use super::sys;
use crate::part_dir::PartDir;
use crate::protocol::Launch;

/// The reserve is this large, or [`RESERVE_PERCENT`] of a small disk. The node's own reserve always stays free.
const RESERVE_BYTES_MAX: u64 = 1 << 30;
const RESERVE_PERCENT: u64 = 5;
const RESERVE_INODES: u64 = 4_096;

/// Fails unless the disk of `path` can take `bytes` more and keep its reserve.
pub(super) fn check_room(launch: &Launch, path: &Path, bytes: u64) -> Result<(), Failure> {
    check(launch, path, bytes, 100)
}

/// Like [`check_room`], but for work that is not the cause of a full disk. It may use half of the reserve.
pub(super) fn check_last_room(launch: &Launch, path: &Path, bytes: u64) -> Result<(), Failure> {
    check(launch, path, bytes, 50)
}

fn check(launch: &Launch, path: &Path, bytes: u64, kept_percent: u64) -> Result<(), Failure> {
    let disk = rustix::fs::statvfs(path).map_err(io::Error::from)?;
    let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
    let reserve_bytes = RESERVE_BYTES_MAX.min(disk.f_blocks.saturating_mul(disk.f_frsize) / 100 * RESERVE_PERCENT);
    let kept_bytes = launch.limits.disk_reserve_bytes.max(reserve_bytes * kept_percent / 100);
    let needed_bytes = bytes.saturating_add(kept_bytes);
    if free_bytes < needed_bytes {
        return Err(Failure::failed(format!(
            "the host's disk is full: {} MiB are free, but the part and the node's reserve need {} MiB; \
             free some space there, or write less",
            free_bytes >> 20,
            needed_bytes.div_ceil(1 << 20)
        )));
    }
    // A file system without a fixed number of inodes reports none.
    if disk.f_files > 0 && disk.f_favail < RESERVE_INODES {
        return Err(Failure::failed(format!("the host's disk has only {} free inodes; delete files", disk.f_favail)));
    }
    Ok(())
}

/// The growth of the directories to which a part can write.
pub(super) struct DiskMeter {
    dirs: Vec<PathBuf>,
    initial_bytes: u64,
    /// Whether the directories are on a tmpfs, so that their files use memory.
    pub(super) is_in_memory: bool,
}

impl DiskMeter {
    pub(super) fn start(launch: &Launch, dir: &PartDir) -> io::Result<Self> {
        let mut dirs = vec![dir.work(), dir.temp()];
        dirs.extend(launch.access.writable.iter().map(|dir| dir.to_path_buf()));
        let is_in_memory = i128::from(rustix::fs::statfs(&dir.0)?.f_type) == i128::from(libc::TMPFS_MAGIC);
        Ok(Self { initial_bytes: used_bytes(&dirs), dirs, is_in_memory })
    }

    pub(super) fn growth_bytes(&self) -> u64 {
        used_bytes(&self.dirs).saturating_sub(self.initial_bytes)
    }
}

/// Adds up the files below `dirs`. A running job changes them meanwhile, so this skips what it cannot read.
pub(super) fn used_bytes(dirs: &[PathBuf]) -> u64 {
    let mut pending: Vec<_> = dirs.iter().filter_map(|dir| dir.canonicalize().ok()).collect();
    let mut seen = BTreeSet::new();
    let mut total = 0;
    while let Some(dir) = pending.pop() {
        for entry in list(&dir).into_iter().flatten().flatten() {
            match entry.metadata() {
                Ok(metadata) if metadata.is_dir() => pending.push(entry.path()),
                Ok(metadata) if seen.insert(metadata.ino()) => total += stored_bytes(&metadata),
                _ => {}
            }
        }
    }
    total
}

/// Lists a canonical directory. If the job has taken away our permission to do so, this restores it.
fn list(dir: &Path) -> io::Result<fs::ReadDir> {
    let handle = rustix::fs::open(dir, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    let mode = Mode::from_raw_mode(rustix::fs::fstat(&handle)?.st_mode);
    let needed = Mode::RUSR | Mode::XUSR;
    // The job may have replaced a part of the path with a link to one of the owner's directories.
    if !mode.contains(needed) && fs::read_link(sys::path_of(&handle))? == dir {
        rustix::fs::chmod(sys::path_of(&handle), mode | needed)?;
    }
    fs::read_dir(dir)
}

/// Returns the size of a file without its holes.
pub(super) fn stored_bytes(metadata: &Metadata) -> u64 {
    metadata.len().min(metadata.blocks().saturating_mul(512))
}
