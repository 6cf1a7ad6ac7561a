//! Hands the working directory of a project from one task to the next.
//!
//! The next task must find what a fresh copy of its inputs would have: the same names, contents,
//! modes, links, extended attributes, and modification and access times. Only what no program can
//! set may differ: inode numbers, birth and change times, and the sizes of directories.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::{IFlags, Stat, ioctl_getflags, ioctl_setflags};

use super::{Kind, NOW, Stage, TASK_DIRS, Workspace, is_in_work_dir};
use crate::linux::limits::disk::Usage;
use crate::part_dir::remove_tree;
use crate::protocol::{Footprint, Launch};

/// Copying this many small inputs takes less time than building a sandbox.
const FEW_ENTRIES: usize = 64;

impl Workspace {
    /// Returns what the working directory takes on the disk, if it may serve another task.
    pub(crate) fn footprint(&self) -> Option<Footprint> {
        self.project?;
        let mut usage = Usage::default();
        for entry in self.entries.values() {
            let bytes = match entry.kind {
                Kind::Copy { content, .. } => content.size,
                _ => 0,
            };
            usage = usage.plus(Usage { bytes, entries: 1 });
        }
        Some(Footprint {
            bytes: usage.allocated_bytes(),
            entries: usage.entries,
        })
    }

    /// Removes everything but the unchanged inputs in the working directory. Returns whether these
    /// may serve another task. If not, remove the workspace. The last fill must have succeeded.
    pub(crate) fn end_task(&mut self) -> bool {
        self.project.is_some() && self.remove_task_files().is_ok()
    }

    fn remove_task_files(&mut self) -> io::Result<()> {
        // A part must not wait for the end of a copy that stays.
        self.claim = None;
        for name in TASK_DIRS {
            remove_tree(&self.dir.0.join(name))?;
        }
        self.entries.retain(|path, entry| {
            if is_in_work_dir(path) {
                return true;
            }
            entry.state = None;
            entry.kind != Kind::Fixed
        });

        if self.stage == Stage::Used {
            self.reset()?;
        }
        Ok(())
    }

    /// Prepares the files of an ended task for the task of `launch`. Returns whether they suit it. If
    /// not, remove the workspace. Otherwise call [`Self::check_inherited`] when that task starts.
    pub(crate) fn begin_task(&mut self, launch: &Launch) -> bool {
        self.project == launch.project && self.dir.0 == *launch.dir && self.inherit().is_ok()
    }

    fn inherit(&mut self) -> io::Result<()> {
        self.stage = Stage::Inherited;
        self.seen_as = self.dir.work();
        for name in TASK_DIRS {
            self.create_fixed(name)?;
        }
        Ok(())
    }

    /// Removes the files of an earlier task that the host's owner or a cleaner has changed since.
    /// Returns whether the workspace is usable. If not, remove it.
    pub(crate) fn check_inherited(&mut self) -> bool {
        if self.stage != Stage::Inherited {
            return true;
        }
        let is_usable = self.undo_changes(None).is_ok();
        self.original_times.clear();
        is_usable
    }

    /// Returns whether a further part of this task would lose little if the task ended now, because
    /// its inputs are either kept or small.
    pub(crate) fn is_cheap_to_end(&self) -> bool {
        self.project.is_some() || self.claim.is_none() && self.entries.len() <= FEW_ENTRIES
    }

    /// Gives the inputs without a modification time the current one, as a fresh copy has.
    pub(super) fn touch_untimed(&mut self) -> io::Result<()> {
        let untimed = self.entries.iter().filter(|(path, entry)| {
            entry.modified.is_none() && entry.state.is_some() && is_in_work_dir(path)
        });
        let paths: Vec<OsString> = untimed.map(|(path, _)| path.clone()).collect();
        for path in paths {
            self.set_modified(&path, NOW)?;
            let state = self.observe(&path)?;
            self.entries
                .entry(path)
                .and_modify(|entry| entry.state = Some(state));
        }
        Ok(())
    }
}

/// Keeps reads from setting the access times of everything that is created below `dir`. Where that
/// does not work, the next task gets a new copy of each file that was read.
pub(super) fn disable_access_times(dir: &Path) {
    if let Ok(dir) = File::open(dir)
        && let Ok(flags) = ioctl_getflags(&dir)
    {
        _ = ioctl_setflags(&dir, flags | IFlags::NOATIME);
    }
}

pub(super) const fn is_unread(recorded: &Stat, current: &Stat) -> bool {
    recorded.st_atime == current.st_atime && recorded.st_atime_nsec == current.st_atime_nsec
}
