//! Decides which idle helpers may keep the files of a project.
//!
//! A helper deletes its files when it is dropped, in its own process. So evicting a project delays no
//! job, and no file outlives the node.

use std::path::Path;
use std::time::Duration;

use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_types::agent_name::AgentName;
use tokio::time::Instant;

use crate::part_dir::disk_headroom_bytes;
use crate::protocol::{Footprint, SANDBOX_IDLE_TIMEOUT};

/// The files of a project are deleted when no part has used them for this long.
const IDLE_TIMEOUT: Duration = Duration::from_hours(1);
/// Maximum number of kept copies. Each needs a helper process.
pub(super) const COPIES_MAX: usize = 16;
/// Maximum number of their files and directories, which the helpers have in memory.
const ENTRIES_MAX: u64 = 500_000;
/// They take at most this fraction of the space and the inodes that jobs could otherwise use. So
/// they are gone before a job that fills the disk needs their room.
const DISK_DIVISOR: u64 = 4;

/// The node that has requested a part, and the name of the token with which it was submitted there.
pub type Submitter = (NodeId, Option<AgentName>);

/// The files that an idle helper keeps.
#[derive(Clone, Copy)]
pub(super) struct KeptProject {
    pub(super) key: Hash,
    pub(super) submitter: Submitter,
    pub(super) footprint: Footprint,
    pub(super) used_at: Instant,
}

impl KeptProject {
    /// Returns whether the helper still has its sandbox, for the next part of a running task.
    pub(super) fn has_sandbox(&self, now: Instant) -> bool {
        now < self.used_at + SANDBOX_IDLE_TIMEOUT
    }
}

/// Returns what the disk of `dir` can take before the node starts to evict caches.
pub(super) fn spare_room(dir: &Path, reserve_bytes: u64) -> Footprint {
    let Ok(disk) = rustix::fs::statvfs(dir) else {
        return Footprint::default();
    };
    let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
    Footprint {
        bytes: free_bytes.saturating_sub(disk_headroom_bytes(&disk).max(reserve_bytes)),
        // A file system without a fixed number of inodes reports none.
        entries: if disk.f_files > 0 {
            disk.f_favail
        } else {
            u64::MAX
        },
    }
}

/// Returns for each of `newest_first` whether it may stay. One that cannot fit evicts no other.
pub(super) fn survivors(
    newest_first: &[KeptProject],
    quota_bytes: u64,
    spare: Footprint,
    now: Instant,
) -> Vec<bool> {
    let mut usable = spare;
    for project in newest_first {
        usable.bytes = usable.bytes.saturating_add(project.footprint.bytes);
        usable.entries = usable.entries.saturating_add(project.footprint.entries);
    }
    let mut left_bytes = quota_bytes.min(usable.bytes / DISK_DIVISOR);
    let mut left_entries = ENTRIES_MAX.min(usable.entries / DISK_DIVISOR);
    let mut left_copies = COPIES_MAX;

    let mut verdicts = Vec::new();
    for project in newest_first {
        let Footprint { bytes, entries } = project.footprint;
        let fits = left_copies > 0
            && bytes <= left_bytes
            && entries <= left_entries
            && now < project.used_at + IDLE_TIMEOUT;
        if fits {
            left_copies -= 1;
            left_bytes -= bytes;
            left_entries -= entries;
        }
        verdicts.push(fits || project.has_sandbox(now));
    }
    verdicts
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOM: Footprint = Footprint {
        bytes: u64::MAX,
        entries: u64::MAX,
    };

    /// Each project is given as its size and its idle time in seconds.
    fn verdicts(projects: &[(u64, u64)], quota_bytes: u64, spare: Footprint) -> Vec<bool> {
        let now = Instant::now() + 2 * IDLE_TIMEOUT;
        let projects = projects.iter().map(|&(size, idle_s)| KeptProject {
            key: Hash::ZERO,
            submitter: (NodeId(1), None),
            footprint: Footprint {
                bytes: size,
                entries: size,
            },
            used_at: now - Duration::from_secs(idle_s),
        });
        survivors(&Vec::from_iter(projects), quota_bytes, spare, now)
    }

    #[test]
    fn oldest_projects_give_way_to_each_limit() {
        let two = [(10, 60), (10, 3_599)];
        assert_eq!(verdicts(&two, 20, ROOM), [true, true]);
        assert_eq!(verdicts(&two, 19, ROOM), [true, false]);
        assert_eq!(
            verdicts(&two, 20, Footprint { bytes: 60, ..ROOM }),
            [true, true]
        );
        assert_eq!(
            verdicts(&two, 20, Footprint { bytes: 59, ..ROOM }),
            [true, false]
        );
        assert_eq!(
            verdicts(&two, 20, Footprint { entries: 0, ..ROOM }),
            [false, false]
        );
        assert_eq!(verdicts(&[(1, 3_600)], 20, ROOM), [false]);
        assert_eq!(
            verdicts(&[(ENTRIES_MAX + 1, 60), (1, 60)], u64::MAX, ROOM),
            [false, true]
        );
        let many = verdicts(&[(1, 60); COPIES_MAX + 1], 99, ROOM);
        assert_eq!(many.iter().position(|stays| !stays), Some(COPIES_MAX));
    }

    #[test]
    fn running_task_keeps_its_sandbox_beyond_the_quota() {
        assert_eq!(verdicts(&[(30, 1), (30, 4)], 20, ROOM), [true, false]);
    }
}
