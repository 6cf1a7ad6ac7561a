//! The files of a sandbox. The workspace knows what should be there, and after a part it undoes
//! only what has changed.
//!
//! Inputs of every size are copies, which a job may change. File systems with reflinks share their
//! blocks. An overlay would share them everywhere, but without privileges it cannot rename a
//! directory, and it shows the blobs' hard links.
//!
//! # Detecting changes
//! The change time of an entry shows whether a part has touched it; see
//! [`mesh30k_platform::files::version`]. The entry also counts as changed if its file system is not
//! reliable, or if the clock of that had not passed the entry's time when the part started.
//!
//! No process of a job is alive while this module runs. It visits parents before their children,
//! and removes whatever has replaced a directory, so it never follows a job's link.

mod package_guard;
mod project;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{lchown, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use mesh30k_ledger::types::Hash;
use mesh30k_platform::files::version::has_reliable_change_times;
use mesh30k_types::blob::{BlobRef, Tree, TreeEntry, new_parents};
use mesh30k_types::failure::{Failure, FailureCode};
use mesh30k_types::host_dir::HostDir;
use mesh30k_types::job::Mount;
use mesh30k_types::native::{LOCALE_DIR, Outputs};
use rustix::fs::{AtFlags, FileType, Stat, Timespec, Timestamps, UTIME_NOW};
use rustix::io::Errno;
use rustix::time::ClockId;

use super::caches;
use super::inputs::{self, Claim, STEP_BYTES, Sources};
use super::job_files::{JobFiles, sandbox_path};
use super::placeholders::{self, Placeholder};
use crate::linux::channel::Channel;
use crate::linux::limits::disk::{self, Usage, Walk};
use crate::linux::{sys, user};
use crate::part_dir::{HOME, OUT, PartDir, SCRATCH, SHARED_MEMORY, STDIN, TEMP, WORK, remove_tree};
use crate::protocol::{HostLink, Launch};

/// The directories of a sandbox besides the working directory. They never outlive a task.
const TASK_DIRS: [&str; 5] = [HOME, SCRATCH, TEMP, SHARED_MEMORY, STDIN];
/// The longest wait for the file system's clock to advance. The workspace waits only if copying the
/// inputs took at least as long.
const CLOCK_WAIT_MAX: Duration = Duration::from_millis(10);
const XATTR_BYTES_MAX: usize = 4_096;
const NOW: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: UTIME_NOW,
};
const TOUCH: Timestamps = Timestamps {
    last_access: NOW,
    last_modification: NOW,
};

pub(crate) struct Workspace {
    pub(crate) dir: PartDir,
    /// The path at which the job sees its working directory. The sandbox sets it when init starts.
    pub(crate) seen_as: PathBuf,
    /// The job's user, if that differs from the node's.
    pub(crate) owner: Option<u32>,
    outputs: Outputs,
    root: File,
    file_system: u32,
    has_reliable_times: bool,
    /// Set if the working directory may serve the next task of this project.
    project: Option<Hash>,
    stage: Stage,
    /// What should exist, by its path in `dir`.
    entries: BTreeMap<OsString, Entry>,
    /// The directories among them whose entries the requester has not sent.
    unlisted: BTreeSet<OsString>,
    /// The mounts that `entries` describes, and their listings.
    mounts: Vec<Mount>,
    listings: BTreeMap<Hash, Tree>,
    /// `None` while the inputs are small.
    claim: Option<Claim>,
    links: Vec<HostLink>,
    /// The modification times of the entries that the last reset has removed.
    original_times: BTreeMap<OsString, Timespec>,
    /// The latest change time in `entries`.
    newest_ns: i128,
    /// Every change since the start of the last part has at least this time.
    sealed_ns: i128,
    /// What [`Self::touched_inputs`] has found. The next reset can skip the rest of the working
    /// directory.
    touched: Cell<Option<BTreeSet<OsString>>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// It has nothing that a part has left.
    Clean,
    /// It is clean, and its files are from an earlier task.
    Inherited,
    /// A part may have changed it.
    Used,
}

struct Entry {
    kind: Kind,
    /// The directory of the mount that has the file.
    tree: Option<Hash>,
    /// The modification time from that mount.
    modified: Option<Timespec>,
    /// `None` while it does not exist, or is outdated.
    state: Option<State>,
    /// The content of the outdated copy that is at its path.
    outdated: Option<BlobRef>,
}

#[derive(Clone, PartialEq, Eq)]
enum Kind {
    /// The confinement refers to this inode, so it cannot be replaced.
    Fixed,
    Directory,
    Copy {
        content: BlobRef,
        is_executable: bool,
    },
    /// A symbolic link, with its target.
    Symlink(String),
    /// Stands for a file that was not sent.
    Placeholder {
        size: u64,
        is_executable: bool,
    },
}

struct State {
    stat: Stat,
    /// Recorded only for a directory, because a file that has changed is replaced anyway.
    xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

/// What a path of the working directory held when the part started.
#[derive(PartialEq, Eq)]
pub(crate) enum Input {
    Directory,
    File {
        content: BlobRef,
        is_executable: bool,
        modified: Option<Timespec>,
    },
    Symlink(PathBuf),
    Placeholder,
}

/// The directories to which a part can write, and what they held when it started.
pub(crate) struct DiskMeter {
    pub(crate) dirs: Vec<PathBuf>,
    pub(crate) shared_memory: PathBuf,
    pub(crate) initial: Usage,
    pub(crate) initial_caches: Usage,
    /// Whether the directories are on a tmpfs, so that their files use memory.
    pub(crate) is_in_memory: bool,
}

impl Entry {
    const fn missing(kind: Kind) -> Self {
        Self {
            kind,
            tree: None,
            modified: None,
            state: None,
            outdated: None,
        }
    }

    /// Returns the content of this entry's file, if updating that can give `new`.
    fn base_for(&self, new: &Self) -> Option<BlobRef> {
        match (&self.kind, &new.kind) {
            (
                Kind::Copy {
                    content,
                    is_executable,
                },
                Kind::Copy {
                    is_executable: wanted,
                    ..
                },
            ) if self.state.is_some() && is_executable == wanted => Some(*content),
            _ => None,
        }
    }
}

impl Workspace {
    pub(crate) fn create(launch: &Launch) -> io::Result<Self> {
        fs::create_dir(&*launch.dir)?;
        let root = File::open(&*launch.dir)?;
        let has_reliable_times = has_reliable_change_times(&root);
        let mut workspace = Self {
            dir: PartDir(launch.dir.to_path_buf()),
            seen_as: launch.dir.join(WORK),
            owner: user::separate_id(launch),
            file_system: rustix::fs::fstatfs(&root)?.f_type as u32,
            has_reliable_times,
            project: launch.project.filter(|_| has_reliable_times),
            stage: Stage::Clean,
            outputs: launch.outputs,
            root,
            entries: initial_entries(launch.outputs),
            unlisted: BTreeSet::new(),
            mounts: Vec::new(),
            listings: BTreeMap::new(),
            claim: None,
            links: Vec::new(),
            original_times: BTreeMap::new(),
            newest_ns: i128::MIN,
            sealed_ns: i128::MIN,
            touched: Cell::default(),
        };

        for name in [WORK].into_iter().chain(TASK_DIRS) {
            let added = workspace.create_fixed(name);
            added.inspect_err(|_| drop(workspace.dir.remove()))?;
        }
        Ok(workspace)
    }

    fn create_fixed(&mut self, name: &str) -> io::Result<()> {
        self.create_directory(name.as_ref())?;
        if name == WORK && self.project.is_some() {
            project::disable_access_times(&self.dir.work());
        }
        self.add_existing(name.into(), Kind::Fixed)
    }

    pub(crate) fn remove(self) -> io::Result<()> {
        match self.dir.remove() {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Records the mount points that `bwrap` has created below `/tmp` and `/dev/shm`.
    pub(crate) fn adopt_mount_points(&mut self) -> io::Result<()> {
        let mut pending = vec![PathBuf::from(TEMP), PathBuf::from(SHARED_MEMORY)];
        while let Some(parent) = pending.pop() {
            for child in fs::read_dir(self.dir.0.join(&parent))? {
                let child = child?;
                let path = parent.join(child.file_name());
                if self.entries.contains_key(path.as_os_str()) {
                    continue;
                }
                self.add_existing(path.clone().into(), Kind::Fixed)?;
                pending.extend(child.file_type()?.is_dir().then_some(path));
            }
        }
        Ok(())
    }

    pub(crate) fn remove_mount_points(&mut self) -> io::Result<()> {
        let is_mount_point = |path: &OsStr, entry: &Entry| {
            entry.kind == Kind::Fixed && path.as_bytes().contains(&b'/')
        };
        for (path, _) in self
            .entries
            .iter()
            .filter(|(path, entry)| is_mount_point(path, entry))
        {
            remove_tree(&self.dir.0.join(path))?;
        }
        self.entries
            .retain(|path, entry| !is_mount_point(path, entry));
        Ok(())
    }

    /// Puts the part's inputs in place.
    pub(crate) fn fill(&mut self, launch: &Launch, channel: &mut Channel) -> Result<(), Failure> {
        let started = sys::time(ClockId::Monotonic);
        let mut sources = Sources::new(channel);
        let is_inherited = std::mem::replace(&mut self.stage, Stage::Used) == Stage::Inherited;
        if launch.mounts != self.mounts || launch.links != self.links {
            self.links.clone_from(&launch.links);
            self.plan(&launch.mounts, is_inherited, &mut sources)?;
        }
        if is_inherited {
            self.touch_untimed()?;
        }

        self.remove_outdated_guard(launch)?;
        self.create_missing(launch, &mut sources)
            .map_err(|failure| {
                // The disk may have no room for another copy. If another sandbox holds a copy of
                // the same inputs, the part can wait until that one has ended.
                let may_wait = matches!(failure.code, FailureCode::Failed | FailureCode::Internal)
                    && self.claim.take().is_some_and(Claim::release);
                if may_wait {
                    Failure::unavailable(failure.detail)
                } else {
                    failure
                }
            })?;
        self.restore_directory_times()?;
        self.add_guard(launch)?;

        if let Some(stdin) = &launch.stdin {
            disk::check_room(launch, &self.dir.0, stdin.metadata()?.len())?;
            io::copy(
                &mut File::open(&**stdin)?,
                &mut inputs::create(&self.dir.stdin(), 0o644, None)?,
            )?;
        }

        Ok(self.seal(sys::time(ClockId::Monotonic).saturating_sub(started) >= CLOCK_WAIT_MAX)?)
    }

    /// Replaces the entries with those of `mounts`, and removes the files that no longer belong.
    fn plan(
        &mut self,
        mounts: &[Mount],
        is_inherited: bool,
        sources: &mut Sources<'_>,
    ) -> Result<(), Failure> {
        let mut listings = BTreeMap::new();
        for hash in mounts.iter().map(|mount| mount.tree.hash) {
            let listing = match self.listings.get(&hash) {
                Some(cached) => cached.clone(),
                None => {
                    // After an edit, the node need not look up the files that are here already.
                    if is_inherited {
                        sources.fetch_only(hash, Vec::new())?;
                    }
                    sources.listing(hash)?
                }
            };
            listings.insert(hash, listing);
        }
        let merged = inputs::merge(mounts, self.outputs, &listings)?;

        let mut planned = initial_entries(self.outputs);
        let mut add = |path: &str, entry: Entry| {
            let is_locale = Path::new(path).starts_with(LOCALE_DIR);
            let top = if is_locale { SCRATCH } else { WORK };
            planned.insert(format!("{top}/{path}").into(), entry)
        };
        let mut previous = "";
        self.unlisted.clear();
        for (path, ((entry, modified_ns), tree)) in &merged {
            for parent in new_parents(previous, path).filter(|parent| !merged.contains_key(*parent))
            {
                add(parent, Entry::missing(Kind::Directory));
            }
            previous = path;

            let kind = match entry {
                TreeEntry::Directory => Kind::Directory,
                TreeEntry::File(content) => Kind::Copy {
                    content: *content,
                    is_executable: false,
                },
                TreeEntry::Executable(content) => Kind::Copy {
                    content: *content,
                    is_executable: true,
                },
                TreeEntry::Link(target) => Kind::Symlink(target.clone()),
                &TreeEntry::Placeholder {
                    size,
                    is_executable,
                } => Kind::Placeholder {
                    size,
                    is_executable,
                },
                TreeEntry::Unlisted => {
                    self.unlisted.insert(format!("{WORK}/{path}").into());
                    Kind::Directory
                }
            };
            // A change to a placeholder shows in its modification time, which must be in the past.
            let modified_ns = modified_ns.or(entry.is_placeholder().then_some(0));
            add(
                path,
                Entry {
                    tree: Some(*tree),
                    modified: modified_ns.map(timespec),
                    ..Entry::missing(kind)
                },
            );
        }

        for link in &self.links {
            self.plan_link(link, &mut planned)?;
        }

        // Keep the files that the new plan has too, so that they need no second copy.
        for (path, old) in std::mem::take(&mut self.entries) {
            match planned.get_mut(&path) {
                Some(new)
                    if new.kind == old.kind
                        && (new.modified == old.modified || new.kind == Kind::Directory) =>
                {
                    new.state = old.state;
                }
                Some(new) if old.base_for(new).is_some() => new.outdated = old.base_for(new),
                _ if old.kind == Kind::Fixed => drop(planned.insert(path, old)),
                _ => remove_tree(&self.dir.0.join(path))?,
            }
        }

        self.entries = planned;
        self.mounts = mounts.to_vec();
        self.listings = listings;
        Ok(())
    }

    /// Adds the link to a data set or a cache. Like a mount, it hides the inputs at its path.
    fn plan_link(
        &self,
        link: &HostLink,
        planned: &mut BTreeMap<OsString, Entry>,
    ) -> Result<(), Failure> {
        let HostDir { name, destination } = &link.wanted;
        let path = match destination.strip_prefix("~/") {
            Some(in_home) => format!("{HOME}/{in_home}"),
            None => format!("{WORK}/{destination}"),
        };

        planned.retain(|input, _| !Path::new(input).starts_with(&path));
        for step in new_parents("", &path).skip(1).chain([path.as_str()]) {
            let is_mount_point = self
                .entries
                .get(OsStr::new(step))
                .is_some_and(|entry| entry.kind == Kind::Fixed);
            let entry = planned
                .entry(step.into())
                .or_insert_with(|| Entry::missing(Kind::Directory));
            if is_mount_point || entry.kind != Kind::Directory {
                return Err(Failure::invalid(format!(
                    "cannot put {name} at {destination:?}, because a file or a link is in the way; \
                     use {name}:DEST"
                )));
            }
        }

        let target = link
            .target
            .to_str()
            .ok_or_else(|| Failure::declined("the host's directory is not UTF-8"))?;
        planned.insert(
            path.into(),
            Entry::missing(Kind::Symlink(target.to_owned())),
        );
        Ok(())
    }

    fn create_missing(
        &mut self,
        launch: &Launch,
        sources: &mut Sources<'_>,
    ) -> Result<(), Failure> {
        let mut missing = Vec::new();
        let mut wanted: BTreeMap<Hash, Vec<BlobRef>> = BTreeMap::new();
        let mut left_bytes: u64 = 0;
        for (path, entry) in self
            .entries
            .iter_mut()
            .filter(|(_, entry)| entry.state.is_none())
        {
            let outdated = entry.outdated.take();
            if let (Kind::Copy { content, .. }, Some(tree)) = (&entry.kind, entry.tree)
                && outdated != Some(*content)
            {
                wanted.entry(tree).or_default().push(*content);
                let present_bytes = outdated.map_or(0, |old| old.size);
                left_bytes = left_bytes.saturating_add(content.size.saturating_sub(present_bytes));
            }
            missing.push((
                path.clone(),
                entry.kind.clone(),
                entry.tree,
                entry.modified,
                outdated,
            ));
        }

        let copies = wanted
            .iter()
            .flat_map(|(tree, files)| files.iter().map(|content| (*tree, *content)));
        let largest = copies.max_by_key(|(_, content)| content.size);
        for (tree, files) in wanted {
            sources.fetch_only(tree, files)?;
        }
        if left_bytes >= STEP_BYTES
            && let Some((tree, largest)) = largest
        {
            self.claim = Some(Claim::new(sources.file(tree, largest)?)?);
        }

        let original_times = std::mem::take(&mut self.original_times);
        for (path, kind, tree, modified, outdated) in missing {
            // Even an empty input takes an inode, and other sandboxes may be filling the disk too.
            disk::check_room(launch, &self.dir.0, left_bytes)?;
            let target = self.dir.0.join(&path);
            let cannot_create = |error: io::Error| match error.kind() {
                ErrorKind::InvalidFilename => {
                    let name = Path::new(&path).strip_prefix(WORK).unwrap_or(path.as_ref());
                    Failure::invalid(format!("cannot create the input {name:?}: {error}"))
                }
                _ => error.into(),
            };

            match (&kind, tree) {
                (&Kind::Copy { content, .. }, _) if outdated == Some(content) => {}
                (&Kind::Copy { content, .. }, Some(tree)) if outdated.is_some() => {
                    let file = File::options().read(true).write(true).open(&target)?;
                    sources.update(launch, tree, content, &file, &mut left_bytes)?;
                }
                (
                    &Kind::Copy {
                        content,
                        is_executable,
                    },
                    Some(tree),
                ) => {
                    let mode = if is_executable { 0o755 } else { 0o644 };
                    let mut file =
                        inputs::create(&target, mode, self.owner).map_err(cannot_create)?;
                    sources.copy(launch, tree, content, &mut file, &mut left_bytes)?;
                }
                (
                    &Kind::Placeholder {
                        size,
                        is_executable,
                    },
                    _,
                ) => placeholders::create(launch, &target, size, is_executable, self.owner)
                    .map_err(cannot_create)?,
                (Kind::Symlink(text), _) => {
                    symlink(text, &target).map_err(cannot_create)?;
                    lchown(&target, self.owner, self.owner)?;
                }
                _ => self.create_directory(&path).map_err(cannot_create)?,
            }

            // Restore the old modification time. With a new one, `make` would consider a restored
            // target up to date.
            let modified = modified.or(outdated.map(|_| NOW));
            if kind != Kind::Directory
                && let Some(time) = modified.or_else(|| original_times.get(&path).copied())
            {
                self.set_modified(&path, time)?;
            }

            let state = self.observe(&path)?;
            if let Some(entry) = self.entries.get_mut(&path) {
                entry.state = Some(state);
            }
        }
        Ok(())
    }

    /// Runs after all entries exist, because adding one changes the modification time of its
    /// directory.
    fn restore_directory_times(&mut self) -> io::Result<()> {
        let directories = self
            .entries
            .iter()
            .filter(|(_, entry)| entry.kind == Kind::Directory);
        let timed =
            directories.filter_map(|(path, entry)| entry.modified.map(|time| (path.clone(), time)));
        for (path, time) in timed.collect::<Vec<_>>() {
            if stat(&self.root, &path)?.is_some_and(|current| modified_time(&current) != time) {
                self.set_modified(&path, time)?;
                let state = self.observe(&path)?;
                self.entries
                    .entry(path)
                    .and_modify(|entry| entry.state = Some(state));
            }
        }
        Ok(())
    }

    pub(crate) fn set_modified(&self, path: &OsStr, time: Timespec) -> io::Result<()> {
        let times = Timestamps {
            last_access: time,
            last_modification: time,
        };
        Ok(rustix::fs::utimensat(
            &self.root,
            path,
            &times,
            AtFlags::SYMLINK_NOFOLLOW,
        )?)
    }

    fn create_directory(&self, path: &OsStr) -> io::Result<()> {
        let path = self.dir.0.join(path);
        fs::create_dir(&path)?;
        if self.owner.is_some() {
            lchown(path, self.owner, self.owner)
        } else {
            Ok(())
        }
    }

    fn add_existing(&mut self, path: OsString, kind: Kind) -> io::Result<()> {
        let state = Some(self.observe(&path)?);
        self.entries.insert(
            path,
            Entry {
                state,
                ..Entry::missing(kind)
            },
        );
        Ok(())
    }

    fn observe(&mut self, path: &OsStr) -> io::Result<State> {
        let stat = stat(&self.root, path)?.ok_or(ErrorKind::NotFound)?;
        self.newest_ns = self.newest_ns.max(changed_ns(&stat));
        let xattrs = if is_directory(&stat) {
            xattrs(&self.dir.0.join(path))?
        } else {
            Vec::new()
        };
        Ok(State { stat, xattrs })
    }

    /// Reads the file system's clock, so that entries with an earlier change time can be trusted.
    fn seal(&mut self, may_wait: bool) -> io::Result<()> {
        let deadline = sys::time(ClockId::Monotonic)
            + if may_wait {
                CLOCK_WAIT_MAX
            } else {
                Duration::ZERO
            };

        // Since Linux 6.13, the second attempt gets a fine-grained time, because the first one has
        // been read.
        for attempt in 0.. {
            if self.sealed_ns > self.newest_ns || !self.has_reliable_times {
                break;
            }
            if attempt >= 2 {
                if sys::time(ClockId::Monotonic) >= deadline {
                    break;
                }
                std::thread::sleep(Duration::from_millis(1));
            }
            rustix::fs::futimens(&self.root, &TOUCH)?;
            self.sealed_ns = changed_ns(&rustix::fs::fstat(&self.root)?);
        }
        Ok(())
    }

    pub(crate) fn meter(&self, launch: &Launch) -> io::Result<DiskMeter> {
        let own = launch
            .access
            .writable
            .iter()
            .filter(|dir| !launch.is_linked(dir));
        let mut dirs = own
            .map(|dir| dir.canonicalize())
            .collect::<io::Result<Vec<_>>>()?;
        let mut initial = Walk::of(&dirs).usage;
        dirs.extend([WORK, HOME, SCRATCH, TEMP, STDIN].map(|name| self.dir.0.join(name)));

        if launch.stdin.is_some() {
            initial = initial.plus(Usage {
                bytes: self.dir.stdin().metadata()?.len(),
                entries: 1,
            });
        }

        for entry in self.entries.values() {
            let bytes = match (&entry.kind, &entry.state) {
                (Kind::Copy { content, .. }, _) => content.size,
                (Kind::Placeholder { size, .. }, Some(state)) => {
                    (*size).min(state.stat.st_blocks.cast_unsigned() * 512)
                }
                (_, Some(state)) if !is_directory(&state.stat) => {
                    state.stat.st_size.cast_unsigned()
                }
                _ => 0,
            };
            initial = initial.plus(Usage { bytes, entries: 1 });
        }

        let is_in_memory = self.file_system == libc::TMPFS_MAGIC as u32;
        let initial_caches = caches::recorded(launch);
        Ok(DiskMeter {
            dirs,
            shared_memory: self.dir.shared_memory(),
            initial,
            initial_caches,
            is_in_memory,
        })
    }

    /// Opens the job's files, so that no link of the job leads out of them.
    pub(crate) fn open(&self) -> io::Result<JobFiles> {
        JobFiles::open(&self.dir)
    }

    /// Returns `false` if the part has certainly changed nothing at or below this path of its
    /// [`JobFiles`].
    pub(super) fn is_touched(&self, path: &str) -> bool {
        let top = sandbox_path(path.as_ref()).into_os_string();
        let later = self.entries.range(top.clone()..);
        later
            .take_while(|(path, _)| path.as_bytes().starts_with(top.as_bytes()))
            .any(|(path, entry)| self.may_differ(path, entry))
    }

    fn may_differ(&self, path: &OsStr, entry: &Entry) -> bool {
        let both = entry
            .state
            .as_ref()
            .zip(stat(&self.root, path).ok().flatten());
        let Some((state, current)) = both else {
            return true;
        };

        // To find out more about a placeholder, the helper would have to read it.
        if matches!(entry.kind, Kind::Placeholder { .. }) || self.unlisted.contains(path) {
            let version =
                |stat: &Stat| (stat.st_ino, stat.st_mode, stat.st_size, modified_time(stat));
            return version(&state.stat) != version(&current);
        }
        !is_unchanged(&state.stat, &current, self.sealed_ns)
    }

    /// Returns the placeholders, by their paths in the working directory.
    pub(super) fn placeholders(&self) -> impl Iterator<Item = (&str, Placeholder)> {
        self.entries.iter().filter_map(|(path, entry)| {
            let placeholder = match entry.kind {
                Kind::Placeholder { size, .. } => Placeholder::File {
                    size,
                    is_touched: self.may_differ(path, entry),
                },
                Kind::Directory if self.unlisted.contains(path) => {
                    let current = stat(&self.root, path).ok()??;
                    let is_original = is_same_directory(&entry.state.as_ref()?.stat, &current);
                    is_original.then_some(Placeholder::UnlistedDirectory)?
                }
                _ => return None,
            };
            Some((
                Path::new(path).strip_prefix(WORK).ok()?.to_str()?,
                placeholder,
            ))
        })
    }

    /// Returns whether this path of the [`JobFiles`] existed when the part started.
    pub(crate) fn has_input(&self, path: &str) -> bool {
        self.entries
            .contains_key(sandbox_path(path.as_ref()).as_os_str())
    }

    /// Returns the inputs that the part may have changed or removed, by their paths in the working
    /// directory. That directory has the empty path.
    pub(super) fn touched_inputs(&self) -> BTreeMap<&str, Input> {
        let mut touched = BTreeMap::new();
        let mut paths = BTreeSet::new();
        for (path, entry) in &self.entries {
            let Some(text) = path.to_str() else { continue };
            let (top, name) = text.split_once('/').unwrap_or((text, ""));
            if top != WORK || !self.may_differ(path, entry) {
                continue;
            }

            let input = match &entry.kind {
                Kind::Fixed | Kind::Directory => Input::Directory,
                &Kind::Copy {
                    content,
                    is_executable,
                } => {
                    let modified = entry.state.as_ref().map(|state| modified_time(&state.stat));
                    Input::File {
                        content,
                        is_executable,
                        modified,
                    }
                }
                Kind::Symlink(target) => Input::Symlink(target.into()),
                Kind::Placeholder { .. } => Input::Placeholder,
            };
            touched.insert(name, input);
            paths.insert(path.clone());
        }

        self.touched.set(Some(paths));
        touched
    }

    /// Removes everything that the last part has added or changed. [`Self::fill`] creates what is
    /// then missing.
    pub(crate) fn reset(&mut self) -> io::Result<()> {
        // Always remove stdin. It was added just before sealing, so with a coarse clock its
        // directory may look unchanged.
        remove_tree(&self.dir.stdin())?;

        self.undo_changes(self.touched.take())?;
        self.stage = Stage::Clean;
        Ok(())
    }

    /// If `touched` is set, it has all paths of the working directory that may have changed.
    fn undo_changes(&mut self, mut touched: Option<BTreeSet<OsString>>) -> io::Result<()> {
        let mut changed_dirs = Vec::new();
        for (path, entry) in &mut self.entries {
            // The search for changes ignores the change time of a placeholder.
            if touched
                .as_ref()
                .is_some_and(|touched| !touched.contains(path))
                && is_in_work_dir(path)
                && !matches!(entry.kind, Kind::Placeholder { .. })
                && !self.unlisted.contains(path)
            {
                continue;
            }
            let Some(state) = &entry.state else { continue };
            let current = stat(&self.root, path)?;
            if let Some(current) = &current
                && is_unchanged(&state.stat, current, self.sealed_ns)
                && (self.stage != Stage::Inherited || project::is_unread(&state.stat, current))
            {
                continue;
            }

            let host_path = self.dir.0.join(path);
            if current.is_some_and(|current| is_same_directory(&state.stat, &current))
                && xattrs(&host_path)? == state.xattrs
            {
                changed_dirs.push(path.clone());
            } else if entry.kind == Kind::Fixed {
                return Err(io::Error::other(
                    "the job has changed a directory that cannot be replaced",
                ));
            } else {
                remove_tree(&host_path)?;
                // The entries below a directory are gone too, even if they were untouched.
                if entry.kind == Kind::Directory {
                    touched = None;
                }
                self.original_times
                    .insert(path.clone(), modified_time(&state.stat));
                entry.state = None;
            }
        }

        for path in changed_dirs {
            self.remove_unexpected_entries(&path)?;
        }
        Ok(())
    }

    /// Removes the entries of a directory that should not exist, and the times that the job may
    /// have given it.
    fn remove_unexpected_entries(&mut self, dir: &OsStr) -> io::Result<()> {
        let children = fs::read_dir(self.dir.0.join(dir))?
            .map(|child| Ok(Path::new(dir).join(child?.file_name())));
        for path in children.collect::<io::Result<Vec<_>>>()? {
            if !self.entries.contains_key(path.as_os_str()) {
                remove_tree(&self.dir.0.join(path))?;
            }
        }

        rustix::fs::utimensat(&self.root, dir, &TOUCH, AtFlags::SYMLINK_NOFOLLOW)?;
        let current = stat(&self.root, dir)?.ok_or(ErrorKind::NotFound)?;
        self.newest_ns = self.newest_ns.max(changed_ns(&current));
        if let Some(state) = self
            .entries
            .get_mut(dir)
            .and_then(|entry| entry.state.as_mut())
        {
            state.stat = current;
        }
        Ok(())
    }
}

fn is_in_work_dir(path: &OsStr) -> bool {
    path.as_bytes().split(|byte| *byte == b'/').next() == Some(WORK.as_bytes())
}

fn stat(root: &File, path: &OsStr) -> io::Result<Option<Stat>> {
    match rustix::fs::statat(root, path, AtFlags::SYMLINK_NOFOLLOW) {
        Err(Errno::NOENT) => Ok(None),
        stat => Ok(Some(stat?)),
    }
}

pub(crate) fn timespec(ns: i64) -> Timespec {
    Timespec {
        tv_sec: ns.div_euclid(1_000_000_000),
        tv_nsec: ns.rem_euclid(1_000_000_000),
    }
}

pub(super) fn modified_time(stat: &Stat) -> Timespec {
    Timespec {
        tv_sec: stat.st_mtime,
        tv_nsec: stat.st_mtime_nsec as _,
    }
}

fn changed_ns(stat: &Stat) -> i128 {
    i128::from(stat.st_ctime) * 1_000_000_000 + i128::from(stat.st_ctime_nsec)
}

fn is_directory(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode) == FileType::Directory
}

fn is_unchanged(recorded: &Stat, current: &Stat, sealed_ns: i128) -> bool {
    recorded.st_ino == current.st_ino
        && changed_ns(recorded) == changed_ns(current)
        && changed_ns(recorded) < sealed_ns
}

fn is_same_directory(recorded: &Stat, current: &Stat) -> bool {
    let identity = |stat: &Stat| (stat.st_ino, stat.st_mode, stat.st_uid, stat.st_gid);
    is_directory(current) && identity(recorded) == identity(current)
}

/// Returns the extended attributes of a directory.
fn xattrs(dir: &Path) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut names = [0; XATTR_BYTES_MAX];
    let length = match rustix::fs::llistxattr(dir, &mut names) {
        Err(Errno::NOTSUP) => 0,
        length => length?,
    };
    let mut xattrs = Vec::new();
    for name in names[..length]
        .split(|byte| *byte == 0)
        .filter(|name| !name.is_empty())
    {
        let mut value = [0; XATTR_BYTES_MAX];
        let length = rustix::fs::lgetxattr(dir, name, &mut value)?;
        xattrs.push((name.to_vec(), value[..length].to_vec()));
    }
    Ok(xattrs)
}

/// Returns the entries of a working directory without inputs.
fn initial_entries(outputs: Outputs) -> BTreeMap<OsString, Entry> {
    match outputs {
        Outputs::OutDir | Outputs::Changes => {
            BTreeMap::from([(OUT.into(), Entry::missing(Kind::Directory))])
        }
        Outputs::Project => BTreeMap::new(),
    }
}
