//! The exact rules by which a running program declares a save complete.
//!
//! - It renames a file or a directory to the checkpoint path. A rename inside that path proves
//!   nothing, because a second file may follow.
//! - It creates [`MARKER`] in the checkpoint directory, having removed that before the save.
//!
//! A declaration holds until something in the path changes.

use std::collections::BTreeMap;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use mesh30k_platform::files::confined::ConfinedDir;
use mesh30k_types::checkpoint::MARKER;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::Errno;

use super::observe::Stamp;
use crate::linux::sys;

/// The default length of inotify's queue. A job could otherwise keep the reader busy for ever.
const EVENTS_MAX: usize = 16_384;

/// Follows the declarations for one checkpoint path.
#[derive(Default)]
pub(super) struct Declarations {
    /// Timestamps cannot tell a rename from a write, so inotify watches the path's parent.
    inotify: Option<OwnedFd>,
    watch: Option<i32>,
    rename: Rename,
    /// The stamps of the marker and of its directory, when that marker was first seen.
    marked: Option<(Stamp, Stamp)>,
    /// Whether the program has used a rule in this run.
    pub(super) is_used: bool,
}

/// Whether the last thing that happened to the path's name was a rename.
#[derive(Clone, Copy, Default)]
enum Rename {
    #[default]
    No,
    Reported,
    Stamped(Stamp),
}

impl Declarations {
    /// Reads what has happened to `path`. Call it before the stamps are taken.
    pub(super) fn update(&mut self, work: &ConfinedDir, path: &str) {
        // For example, the parent does not exist yet. A rename that we miss is only unconfirmed.
        if self.read_events(work, path.as_ref()).is_err() {
            self.rename = Rename::No;
        }
    }

    /// Returns whether the `stamps` of `path` are those of a declared save.
    pub(super) fn covers(&mut self, path: &str, stamps: &BTreeMap<String, Stamp>) -> bool {
        let Some(&top) = stamps.get(path) else {
            return false;
        };
        if matches!(self.rename, Rename::Reported) {
            self.rename = Rename::Stamped(top);
        }

        let marker = stamps.get(&format!("{path}/{MARKER}")).copied();
        if marker != self.marked.map(|(marker, _)| marker) {
            self.marked = marker.map(|marker| (marker, top));
        }

        // A deletion shows only in the stamp of the directory.
        let declared_ns = match (self.rename, self.marked) {
            (Rename::Stamped(renamed), _) if renamed == top => top.changed_ns,
            (_, Some((marker, directory))) if directory == top => marker.changed_ns,
            _ => return false,
        };
        self.is_used = true;

        // Creating the marker changes its directory, perhaps a moment later.
        stamps
            .iter()
            .all(|(name, stamp)| name == path || stamp.changed_ns <= declared_ns)
    }

    fn read_events(&mut self, work: &ConfinedDir, path: &Path) -> io::Result<()> {
        let inotify = match &self.inotify {
            Some(inotify) => inotify,
            None => self
                .inotify
                .insert(inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?),
        };

        let parent = work.directory(path.parent().unwrap_or(path))?;
        let parent = parent.as_fd().try_clone_to_owned()?;
        let flags = WatchFlags::MOVED_TO | WatchFlags::CREATE | WatchFlags::MODIFY;
        let watch = inotify::add_watch(inotify, sys::path_of(&parent), flags)?;
        if let Some(old) = self.watch.replace(watch).filter(|old| *old != watch) {
            // The kernel has already removed the watch of a deleted directory.
            _ = inotify::remove_watch(inotify, old);
            self.rename = Rename::No;
        }

        let name = path.file_name().unwrap_or_default().as_bytes();
        let mut buffer = [MaybeUninit::uninit(); 4_096];
        let mut reader = inotify::Reader::new(inotify, &mut buffer);
        for _ in 0..EVENTS_MAX {
            let event = match reader.next() {
                Err(Errno::AGAIN) => return Ok(()),
                event => event?,
            };
            let is_ours =
                event.wd() == watch && event.file_name().is_some_and(|it| it.to_bytes() == name);
            if is_ours && event.events().contains(ReadFlags::MOVED_TO) {
                self.rename = Rename::Reported;
            } else if is_ours || event.events().contains(ReadFlags::QUEUE_OVERFLOW) {
                self.rename = Rename::No;
            }
        }
        Err(Errno::OVERFLOW.into())
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use mesh30k_platform::files::confined::Rules;

    use super::super::observe;
    use super::*;

    /// Runs each script, and checks whether `ckpt` is declared complete afterwards.
    fn check(steps: &[(&str, bool)]) {
        let dir = tempfile::tempdir().unwrap();
        let rules = Rules {
            allows_hidden: true,
            is_durable: false,
        };
        let work = ConfinedDir::open(dir.path(), rules).unwrap();
        let mut declarations = Declarations::default();
        declarations.update(&work, "ckpt");

        for (script, is_complete) in steps {
            let mut shell = Command::new("sh");
            shell.args(["-ec", &format!("sleep 0.02; {script}")]);
            assert!(shell.current_dir(&dir).status().unwrap().success());

            declarations.update(&work, "ckpt");
            let stamps = observe::stamps(&work, "ckpt").unwrap();
            let is_covered = declarations.covers("ckpt", &stamps);
            assert_eq!(is_covered, *is_complete, "{script}");
        }
    }

    #[test]
    fn renamed_path_is_complete_until_it_changes() {
        check(&[
            ("echo 1 >ckpt", false),
            ("echo 2 >new; mv new ckpt", true),
            ("echo 3 >new", true),
            ("mv new ckpt; echo more >>ckpt", false),
            ("rm ckpt; mkdir new; echo 4 >new/a; mv new ckpt", true),
            ("echo 5 >ckpt/a", false),
            ("mv ckpt new; mv new ckpt", true),
            ("echo 5 >ckpt/b", false),
        ]);
    }

    #[test]
    fn files_that_are_renamed_one_by_one_need_a_marker() {
        check(&[
            ("mkdir ckpt; echo 1 >new; mv new ckpt/a", false),
            ("echo 1 >new; mv new ckpt/b", false),
            ("touch ckpt/COMPLETE", true),
            ("echo 2 >new; mv new ckpt/a", false),
            ("rm ckpt/COMPLETE; echo 2 >ckpt/b", false),
            ("touch ckpt/COMPLETE", true),
            ("rm ckpt/a", false),
        ]);
    }
}
