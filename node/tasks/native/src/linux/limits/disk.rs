//! Measures what a part has written, and keeps a reserve free on the node's disk.

use std::collections::BTreeSet;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use mesh30k_types::failure::Failure;
use rustix::fs::{CWD, Mode, OFlags};

use crate::linux::sys;
use crate::protocol::Launch;

/// The reserve is this large, or [`RESERVE_PERCENT`] of a small disk. The node's own reserve always
/// stays free.
const RESERVE_BYTES_MAX: u64 = 1 << 30;
const RESERVE_PERCENT: u64 = 5;
const RESERVE_INODES: u64 = 4_096;
/// With less than this, a write may have failed for lack of space.
const EXHAUSTED_BYTES: u64 = 64 << 10;
const EXHAUSTED_INODES: u64 = 16;
/// What each file and directory costs on the disk, besides its content.
const ENTRY_BYTES: u64 = 4_096;
/// The length of each resource's range of locks in a [`Ranking`].
const RANKS: i64 = 1 << 61;

#[derive(Clone, Copy)]
pub(crate) enum Resource {
    Space,
    Inodes,
}

/// A resource of which the disk has less than its reserve.
pub(crate) struct Shortage {
    pub(crate) resource: Resource,
    pub(crate) level: Level,
    pub(crate) failure: Failure,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    /// At least half of the reserve is free.
    Low,
    Critical,
    Exhausted,
}

/// Fails unless the disk of `path` can take `bytes` more and keep its reserve.
pub(crate) fn check_room(launch: &Launch, path: &Path, bytes: u64) -> Result<(), Failure> {
    shortage(launch, path, bytes)?.map_or(Ok(()), |shortage| Err(shortage.failure))
}

/// Like [`check_room`], but for work that is not the cause of a full disk. It may use half of the
/// reserve.
pub(crate) fn check_last_room(launch: &Launch, path: &Path, bytes: u64) -> Result<(), Failure> {
    let critical = shortage(launch, path, bytes)?.filter(|shortage| shortage.level > Level::Low);
    critical.map_or(Ok(()), |shortage| Err(shortage.failure))
}

/// Returns what the disk of `path` lacks to take `bytes` more and keep its reserve.
pub(crate) fn shortage(launch: &Launch, path: &Path, bytes: u64) -> io::Result<Option<Shortage>> {
    let disk = rustix::fs::statvfs(path)?;
    // A file system without a fixed number of inodes reports none.
    if disk.f_files > 0 && disk.f_favail < RESERVE_INODES {
        let level = if disk.f_favail < EXHAUSTED_INODES {
            Level::Exhausted
        } else {
            Level::Critical
        };
        let failure = Failure::failed(format!(
            "the host's disk has only {} free inodes; delete files",
            disk.f_favail
        ));
        return Ok(Some(Shortage {
            resource: Resource::Inodes,
            level,
            failure,
        }));
    }

    let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
    let reserve_bytes =
        RESERVE_BYTES_MAX.min(disk.f_blocks.saturating_mul(disk.f_frsize) / 100 * RESERVE_PERCENT);
    let needed_bytes = |reserve_bytes: u64| {
        bytes.saturating_add(reserve_bytes.max(launch.limits.disk_reserve_bytes))
    };
    let level = match free_bytes {
        _ if free_bytes >= needed_bytes(reserve_bytes) => return Ok(None),
        _ if free_bytes >= needed_bytes(reserve_bytes / 2) => Level::Low,
        EXHAUSTED_BYTES.. => Level::Critical,
        _ => Level::Exhausted,
    };

    let failure = Failure::failed(format!(
        "the host's disk is full: {} MiB are free, but the part and the node's reserve need {} \
         MiB; free some space there, or write less",
        free_bytes >> 20,
        needed_bytes(reserve_bytes).div_ceil(1 << 20)
    ));
    Ok(Some(Shortage {
        resource: Resource::Space,
        level,
        failure,
    }))
}

/// The size of some files and directories.
#[derive(Clone, Copy, Default)]
pub(crate) struct Usage {
    pub(crate) bytes: u64,
    pub(crate) entries: u64,
}

impl Usage {
    pub(crate) const fn plus(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            entries: self.entries.saturating_add(other.entries),
        }
    }

    pub(crate) const fn minus(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_sub(other.bytes),
            entries: self.entries.saturating_sub(other.entries),
        }
    }

    /// Estimates the space on the disk, where even an empty file costs something.
    pub(crate) const fn allocated_bytes(self) -> u64 {
        self.bytes
            .saturating_add(self.entries.saturating_mul(ENTRY_BYTES))
    }
}

/// Compares the disk usage of all running parts, so that a shortage ends only the part that uses
/// the most.
///
/// A helper publishes a number by locking that many bytes of the directory of all sandboxes. That
/// needs no disk space, and ends with the helper.
pub(crate) struct Ranking(File);

impl Ranking {
    pub(crate) fn open(sandbox_dir: &Path) -> io::Result<Self> {
        Ok(Self(File::open(
            sandbox_dir.parent().ok_or(io::ErrorKind::InvalidInput)?,
        )?))
    }

    /// Publishes this part's usage. If the file system has no locks, every part considers itself
    /// the largest.
    pub(crate) fn publish(&self, usage: Usage) {
        for resource in [Resource::Space, Resource::Inodes] {
            let (start, end) = Self::range(resource, usage);
            drop(sys::lock_range(
                &self.0,
                libc::F_OFD_SETLK,
                libc::F_RDLCK,
                start..end,
            ));
            drop(sys::lock_range(
                &self.0,
                libc::F_OFD_SETLK,
                libc::F_UNLCK,
                end..start + RANKS,
            ));
        }
    }

    pub(crate) fn withdraw(&self) {
        drop(sys::lock_range(
            &self.0,
            libc::F_OFD_SETLK,
            libc::F_UNLCK,
            0..2 * RANKS,
        ));
    }

    /// Returns whether no other part has published more of `resource`.
    pub(crate) fn is_largest(&self, resource: Resource, usage: Usage) -> bool {
        let (_, end) = Self::range(resource, usage);
        let conflict = sys::lock_range(&self.0, libc::F_OFD_GETLK, libc::F_WRLCK, end..end + 1);
        !conflict.is_ok_and(|kind| kind != libc::F_UNLCK)
    }

    /// Returns the lock range that encodes `usage`. It is never empty, and never fills the
    /// resource's whole range.
    fn range(resource: Resource, usage: Usage) -> (i64, i64) {
        let (start, amount) = match resource {
            Resource::Space => (0, usage.allocated_bytes()),
            Resource::Inodes => (RANKS, usage.entries),
        };
        (
            start,
            start + 1 + amount.min(RANKS.cast_unsigned() - 2).cast_signed(),
        )
    }
}

/// A walk over directories that a running job changes meanwhile. It follows descriptors, so no path
/// is too long.
#[derive(Default)]
pub(crate) struct Walk {
    pub(crate) usage: Usage,
    /// Set if a directory could not be listed, for example because the job keeps taking away the
    /// permission.
    pub(crate) has_gaps: bool,
    seen: BTreeSet<u64>,
    /// The inodes of the directories that are not listed.
    skipped: BTreeSet<u64>,
    /// The directories that remain, each with its parent.
    pending: Vec<(Option<Rc<OwnedFd>>, PathBuf)>,
}

impl Walk {
    /// Adds up `dirs` and everything below them. The job must be unable to replace `dirs`
    /// themselves.
    pub(crate) fn of(dirs: &[PathBuf]) -> Self {
        Self::skipping(dirs, BTreeSet::new())
    }

    /// Like [`Self::of`], but does not list the empty directories that have the `skipped` inodes.
    pub(crate) fn skipping(dirs: &[PathBuf], skipped: BTreeSet<u64>) -> Self {
        let mut walk = Self {
            skipped,
            pending: dirs.iter().map(|dir| (None, dir.clone())).collect(),
            ..Self::default()
        };
        while let Some((parent, name)) = walk.pending.pop() {
            walk.usage.entries += 1;
            let listed = walk.list(parent, &name);
            walk.record_gap(listed);
        }
        walk
    }

    fn list(&mut self, parent: Option<Rc<OwnedFd>>, name: &Path) -> io::Result<()> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let handle = Rc::new(match parent {
            Some(parent) => rustix::fs::openat(&*parent, name, flags, Mode::empty())?,
            None => rustix::fs::openat(CWD, name, flags, Mode::empty())?,
        });

        let mode = Mode::from_raw_mode(rustix::fs::fstat(&*handle)?.st_mode);
        let needed = Mode::RUSR | Mode::XUSR;
        if !mode.contains(needed) {
            rustix::fs::chmod(sys::path_of(&handle), mode | needed)?;
        }

        for entry in fs::read_dir(sys::path_of(&handle))? {
            let entry = entry?;
            match entry.metadata() {
                Ok(metadata) if metadata.is_dir() && self.skipped.contains(&metadata.ino()) => {
                    self.usage.entries += 1;
                }
                Ok(metadata) if metadata.is_dir() => self
                    .pending
                    .push((Some(Rc::clone(&handle)), entry.file_name().into())),
                Ok(metadata) => {
                    // A further hard link to a file counts only as an entry, because it costs only
                    // space in its directory.
                    let bytes = if self.seen.insert(metadata.ino()) {
                        stored_bytes(&metadata)
                    } else {
                        0
                    };
                    self.usage = self.usage.plus(Usage { bytes, entries: 1 });
                }
                Err(error) => self.record_gap(Err(error)),
            }
        }
        Ok(())
    }

    /// Sets `has_gaps` after an error, unless the job has merely removed or replaced the entry
    /// meanwhile.
    fn record_gap(&mut self, result: io::Result<()>) {
        let is_gone = |error: &io::Error| {
            matches!(
                error.raw_os_error(),
                Some(libc::ENOENT | libc::ENOTDIR | libc::ELOOP)
            )
        };
        self.has_gaps |= result.is_err_and(|error| !is_gone(&error));
    }
}

/// Returns the size of a file without its holes.
pub(crate) fn stored_bytes(metadata: &Metadata) -> u64 {
    metadata.len().min(metadata.blocks().saturating_mul(512))
}
