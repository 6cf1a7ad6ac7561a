//! Measures the memory of a part by polling `/proc`. The page cache does not count, because the
//! kernel can reclaim it.

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::{fs, io};

use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, Mode, OFlags};
use rustix::io::Errno;

use super::disk;
use crate::linux::processes::{self, Process};
use crate::linux::sys;

const MEMFDS_MAX: usize = 1_024;

/// The memory that processes have mapped.
#[derive(Clone, Copy, Default)]
pub(crate) struct Mapped {
    pub(super) anonymous_bytes: u64,
    pub(super) shared_bytes: u64,
}

impl Mapped {
    /// Returns an upper bound, which counts a page once for each process that shares it after a
    /// fork.
    pub(crate) fn resident(processes: &[Process]) -> Self {
        Self::sum(processes.iter().filter_map(Self::resident_of))
    }

    /// Counts each page once (PSS). This is slow, because the kernel visits every page.
    pub(crate) fn proportional(processes: &[Process]) -> Self {
        let measure = |process| {
            // A process that is not dumpable hides its mappings.
            Self::read(
                process,
                "smaps_rollup",
                ["Pss_Anon:", "SwapPss:", "Pss_Shmem:"],
            )
            .or_else(|| Self::resident_of(process))
        };
        Self::sum(processes.iter().filter_map(measure))
    }

    fn resident_of(process: &Process) -> Option<Self> {
        Self::read(process, "status", ["RssAnon:", "VmSwap:", "RssShmem:"])
    }

    fn read(process: &Process, file: &str, labels: [&str; 3]) -> Option<Self> {
        let text = processes::read(process.entry(file))?;
        let [anonymous_kib, swapped_kib, shared_kib] =
            labels.map(|label| processes::field(&text, label));
        Some(Self {
            anonymous_bytes: (anonymous_kib? + swapped_kib?) << 10,
            shared_bytes: shared_kib? << 10,
        })
    }

    fn sum(parts: impl Iterator<Item = Self>) -> Self {
        parts.fold(Self::default(), |sum, part| Self {
            anonymous_bytes: sum.anonymous_bytes + part.anonymous_bytes,
            shared_bytes: sum.shared_bytes + part.shared_bytes,
        })
    }

    /// Returns the total, including `file_bytes` of in-memory files. The shared mappings may map
    /// those same files, so only the larger of the two counts.
    pub(crate) fn total_bytes(self, file_bytes: u64) -> u64 {
        self.anonymous_bytes + self.shared_bytes.max(file_bytes)
    }
}

/// Selects the largest `processes` to kill so that the rest fits into `limit_bytes`. Returns `None`
/// if that is impossible. The process `spared` is never selected.
pub(crate) fn victims(
    mut processes: Vec<(i32, Mapped)>,
    spared: Option<i32>,
    file_bytes: u64,
    limit_bytes: u64,
) -> Option<Vec<i32>> {
    let mut rest = Mapped::sum(processes.iter().map(|(_, mapped)| *mapped));
    processes.retain(|(pid, _)| Some(*pid) != spared);
    processes.sort_by_key(|(_, mapped)| mapped.total_bytes(0));

    let mut victims = Vec::new();
    while rest.total_bytes(file_bytes) > limit_bytes {
        let (pid, mapped) = processes.pop()?;
        rest.anonymous_bytes -= mapped.anonymous_bytes;
        rest.shared_bytes -= mapped.shared_bytes;
        victims.push(pid);
    }
    Some(victims)
}

/// The memfds of a part. A job could hide one in a socket or in a mapping, so the helper has a
/// descriptor for each.
#[derive(Default)]
pub(crate) struct Memfds(Mutex<Vec<OwnedFd>>);

impl Memfds {
    pub(crate) fn create(&self, flags: u32) -> io::Result<OwnedFd> {
        let mut memfds = self.0.lock();
        memfds.retain(sys::is_open_elsewhere);
        if memfds.len() >= MEMFDS_MAX {
            return Err(Errno::MFILE.into());
        }

        let original = rustix::fs::memfd_create(
            c"job",
            MemfdFlags::from_bits_retain(flags) | MemfdFlags::CLOEXEC,
        )?;

        // Reopen the file for the job, because the kernel does not count the original descriptor
        // among its users.
        let open = |mode| {
            rustix::fs::open(
                sys::path_of(&original),
                mode | OFlags::CLOEXEC,
                Mode::empty(),
            )
        };
        let theirs = open(OFlags::RDWR)?;
        memfds.push(open(OFlags::RDONLY)?);
        Ok(theirs)
    }

    /// Frees those that the job has closed, and returns paths to the others.
    pub(crate) fn paths(&self) -> Vec<PathBuf> {
        let mut memfds = self.0.lock();
        memfds.retain(sys::is_open_elsewhere);
        memfds
            .iter()
            .map(|memfd| sys::path_of(memfd).into())
            .collect()
    }

    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }
}

/// The open files that no directory lists: memfds and deleted files.
#[derive(Default)]
pub(crate) struct Unnamed {
    pub(crate) memory_bytes: u64,
    pub(crate) disk_bytes: u64,
    pub(crate) disk_files: u64,
}

impl Unnamed {
    pub(crate) fn of(processes: &[Process], memfds: Vec<PathBuf>) -> Self {
        let mut sizes = Self::default();
        let mut seen = BTreeSet::new();
        let listings = processes
            .iter()
            .filter_map(|process| fs::read_dir(process.entry("fd")).ok());

        for link in listings
            .flatten()
            .flatten()
            .map(|entry| entry.path())
            .chain(memfds)
        {
            let Ok(file) = link.metadata() else { continue };
            if !file.is_file() || file.nlink() > 0 || !seen.insert((file.dev(), file.ino())) {
                continue;
            }

            let Ok(name) = link.read_link() else { continue };
            if name.to_string_lossy().starts_with("/memfd:")
                || name.parent().is_some_and(|dir| dir.ends_with("shm"))
            {
                sizes.memory_bytes += disk::stored_bytes(&file);
            } else {
                sizes.disk_bytes += disk::stored_bytes(&file);
                sizes.disk_files += 1;
            }
        }
        sizes
    }
}
