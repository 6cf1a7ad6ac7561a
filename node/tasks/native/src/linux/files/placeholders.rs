//! Detects that a part has read a file which its requester has not sent.
//!
//! The [`Workspace`] has a placeholder for each such file, with its name, size and time, and an
//! empty directory for each one whose names are unknown too. inotify reports what happens to them,
//! under every confinement, and at no cost for the job's other files.
//!
//! | What the part does first | Verdict |
//! |---|---|
//! | `stat`, delete, replace or overwrite a file | fine |
//! | read, map, execute or rename it | read |
//! | append to it or touch it, so that it keeps its [`MARK`] | read |
//! | create files in an unlisted directory | fine |
//! | list that directory | read |
//!
//! inotify does not say who has listed a directory, and the helper lists them too. So the helper
//! stays out of an unlisted directory while it is empty, and afterwards ignores the listings that
//! coincide with its own.
//!
//! Ending an interactive job would lose its user's work, so its placeholders are unreadable instead.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use mesh30k_ledger::types::plain_line;
use mesh30k_platform::files::confined::Entry;
use mesh30k_types::failure::Failure;
use mesh30k_types::output::Exit;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::Errno;

use super::inputs;
use super::workspace::Workspace;
use crate::protocol::Launch;

/// The start of a placeholder, whose rest is a hole. No text starts with this byte.
const MARK: &[u8] = b"\xf8 mesh30k: this file was not sent to the job\n";
/// A larger placeholder gets this size, which every file system allows.
const SIZE_MAX: u64 = 1 << 40;
/// Maximum number of events in one poll. That is twice the default size of the queue.
const EVENTS_MAX: usize = 1 << 15;
const FILE_EVENTS: WatchFlags = WatchFlags::ACCESS
    .union(WatchFlags::CLOSE_NOWRITE)
    .union(WatchFlags::MOVE_SELF)
    .union(WatchFlags::MODIFY)
    .union(WatchFlags::ONESHOT);
const DIRECTORY_EVENTS: WatchFlags = WatchFlags::ACCESS
    .union(WatchFlags::CREATE)
    .union(WatchFlags::MOVED_TO);

/// A placeholder in the working directory.
pub(super) enum Placeholder {
    File { size: u64, is_touched: bool },
    UnlistedDirectory,
}

/// Creates the placeholder of a file. `owner` is the job's user, if that differs from the node's.
pub(super) fn create(
    launch: &Launch,
    target: &Path,
    size: u64,
    is_executable: bool,
    owner: Option<u32>,
) -> io::Result<()> {
    let mode = if launch.connectivity.is_interactive() && size > 0 {
        0o200
    } else if is_executable {
        0o755
    } else {
        0o644
    };
    let mut file = inputs::create(target, mode, owner)?;
    file.write_all(mark(size))?;
    file.set_len(size.min(SIZE_MAX))
}

fn mark(size: u64) -> &'static [u8] {
    let prefix = usize::try_from(size).ok().and_then(|size| MARK.get(..size));
    prefix.unwrap_or(MARK)
}

/// Watches the placeholders of one sandbox.
#[derive(Default)]
pub(crate) struct Watcher {
    files: Watches,
    /// These report the reads of the files in them too, so they could flood a shared queue.
    directories: Watches,
    /// The inodes of the unlisted directories that are still empty, by their watches.
    empty: BTreeMap<i32, u64>,
    /// The first placeholder that the part has read.
    read: Option<String>,
}

impl Watcher {
    /// Starts to watch for the next part, whose inputs are in place.
    pub(crate) fn arm(&mut self, launch: &Launch, workspace: &Workspace) -> Result<(), Failure> {
        self.files.paths.clear();
        self.directories.paths.clear();
        self.empty.clear();
        self.read = None;
        if launch.connectivity.is_interactive() {
            return Ok(());
        }

        for (name, placeholder) in workspace.placeholders() {
            let path = workspace.dir.work().join(name);
            match placeholder {
                // An empty file hides nothing, and a checkpoint has replaced a touched one.
                Placeholder::File { size, is_touched } if size == 0 || is_touched => {}
                Placeholder::File { .. } => _ = self.files.add(name, &path, FILE_EVENTS)?,
                Placeholder::UnlistedDirectory => {
                    let watch = self.directories.add(name, &path, DIRECTORY_EVENTS)?;
                    if fs::read_dir(&path)?.next().is_none() {
                        self.empty.insert(watch, path.metadata()?.ino());
                    }
                }
            }
        }

        self.files.take_events()?;
        self.directories.take_events()?;
        Ok(())
    }

    /// Returns how the part must end, if it has read a placeholder.
    pub(crate) fn poll(&mut self) -> Result<Option<Exit>, Failure> {
        self.update(false)?;
        Ok(self.exit())
    }

    /// Call this after the helper has listed the job's directories.
    pub(crate) fn ignore_own_listings(&mut self) -> Result<(), Failure> {
        self.update(true)
    }

    /// Returns the inodes of the directories that the helper must not list.
    pub(crate) fn empty_directories(&self) -> BTreeSet<u64> {
        self.empty.values().copied().collect()
    }

    /// Returns how a part has ended, if it has used a placeholder. None of its processes is left.
    pub(crate) fn verdict(&mut self, workspace: &Workspace) -> io::Result<Option<Exit>> {
        for (name, placeholder) in workspace.placeholders() {
            if let Placeholder::File {
                size: size @ 1..,
                is_touched: true,
            } = placeholder
                && self.read.is_none()
                && let Ok(Entry::File(file)) = workspace.open()?.force_entry(name.as_ref())
                && starts_with(&file, mark(size))
            {
                self.read = Some(name.to_owned());
            }
        }
        Ok(self.exit())
    }

    fn exit(&self) -> Option<Exit> {
        let path = self.read.as_ref()?;
        Some(Exit::NotSent(plain_line(path)))
    }

    fn update(&mut self, may_be_own: bool) -> Result<(), Failure> {
        for (watch, flags) in self.files.take_events()? {
            if flags.contains(ReadFlags::QUEUE_OVERFLOW) && self.read.is_none() {
                return Err(Failure::failed(
                    "the host has lost track of the files that were not sent; add `--untracked \
                     leave-out`",
                ));
            }
            if flags.intersects(ReadFlags::ACCESS | ReadFlags::CLOSE_NOWRITE | ReadFlags::MOVE_SELF)
            {
                self.read = self.read.take().or(self.files.paths.remove(&watch));
            }
        }

        for (watch, flags) in self.directories.take_events()? {
            if flags.contains(ReadFlags::QUEUE_OVERFLOW) {
                self.empty.clear();
            } else if !flags.contains(ReadFlags::ACCESS) {
                self.empty.remove(&watch);
            } else if !may_be_own || self.empty.contains_key(&watch) {
                self.read = self.read.take().or(self.directories.paths.remove(&watch));
            }
        }
        Ok(())
    }
}

fn starts_with(mut file: &File, prefix: &[u8]) -> bool {
    let mut start = vec![0; prefix.len()];
    file.read_exact(&mut start).is_ok() && start == prefix
}

/// One inotify instance. It lives as long as the sandbox, because closing it takes milliseconds.
#[derive(Default)]
struct Watches {
    /// `None` until there is something to watch, because each user has only a few instances.
    inotify: Option<OwnedFd>,
    /// The paths in the working directory, by their watches.
    paths: BTreeMap<i32, String>,
}

impl Watches {
    fn add(&mut self, name: &str, path: &Path, events: WatchFlags) -> Result<i32, Failure> {
        let failure = |error: Errno| match error {
            // Other parts give theirs back when they end.
            Errno::MFILE | Errno::NOSPC => Failure::unavailable(
                "the host has used up its inotify instances or watches; its owner can raise \
                 fs.inotify.max_user_instances and max_user_watches",
            ),
            _ => io::Error::from(error).into(),
        };

        let inotify = match self.inotify.take() {
            Some(inotify) => inotify,
            None => inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).map_err(failure)?,
        };
        let inotify = self.inotify.insert(inotify);
        let watch = inotify::add_watch(&*inotify, path, events | WatchFlags::DONT_FOLLOW);
        let watch = watch.map_err(failure)?;
        self.paths.insert(watch, name.to_owned());
        Ok(watch)
    }

    /// Empties the queue. Leaves out the reads of the entries of a watched directory.
    fn take_events(&self) -> io::Result<Vec<(i32, ReadFlags)>> {
        let mut events = Vec::new();
        let Some(inotify) = &self.inotify else {
            return Ok(events);
        };

        let mut buffer = [MaybeUninit::uninit(); 4_096];
        let mut reader = inotify::Reader::new(inotify, &mut buffer);
        // A busy job can refill the queue as fast as this reads it.
        for _ in 0..EVENTS_MAX {
            match reader.next() {
                Err(Errno::AGAIN) => break,
                Err(error) => return Err(error.into()),
                Ok(event) => {
                    if event.file_name().is_none() || !event.events().contains(ReadFlags::ACCESS) {
                        events.push((event.wd(), event.events()));
                    }
                }
            }
        }
        Ok(events)
    }
}
