//! Copies what a job has changed into the staging directory.
//!
//! A snapshot is all or nothing, except in an interactive job. There, a change outside the
//! checkpoint path that cannot be copied is named, and its file keeps its last copy.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Read as _, Seek as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use mesh30k_types::blob::{PATH_BYTES_MAX, TimedEntry, TreeEntry, check_path, new_parents};
use mesh30k_types::checkpoint::{
    DELETED_PREFIX, FILES_PREFIX, OPEN_PREFIX, STREAMS, WORK_DIR_LINK,
};
use mesh30k_types::output::Omission;
use rustix::process::{Pid, Signal};
use rustix::time::ClockId;

use super::observe::{self, Stamp, Writer, nanoseconds};
use super::selection::{
    Candidate, ENTRY_BYTES, Kind, LISTING_BYTES_MAX, Obstacle, Omissions, Selection,
};
use crate::linux::files::archive::{HOLE_BYTES_MAX, hole_bytes};
use crate::linux::files::changes::{Change, Search};
use crate::linux::files::job_files::JobFiles;
use crate::linux::files::log::Log;
use crate::linux::files::workspace::Workspace;
use crate::linux::limits::disk;
use crate::linux::{processes, sys};
use crate::protocol::{CheckpointPlan, Launch};
use crate::snapshot::{Snapshot, SnapshotEntry, copy_path};

type Entries = BTreeMap<String, (SnapshotEntry, Option<i64>)>;

/// A job can continue itself with a timer, so it is stopped again after this many bytes.
const CHUNK_BYTES: u64 = 64 << 20;
/// It could also prolong the search for ever, so it is stopped after this many changes.
const CHUNK_CHANGES: u64 = 1 << 18;
/// The file system's clock is coarse, so a file that is younger can change and keep its stamp.
const RACY_AGE: Duration = Duration::from_millis(15);

/// A job whose processes are alive.
#[derive(Clone, Copy)]
pub(super) struct LiveJob {
    pub(super) init: Pid,
    /// From this time on the monotonic clock, the copy keeps the job stopped.
    pub(super) pause_at: Duration,
}

impl LiveJob {
    fn pause_if_due(self) {
        if sys::time(ClockId::Monotonic) >= self.pause_at {
            processes::signal_all(self.init, Signal::STOP);
        }
    }
}

/// Takes the snapshots of one run.
pub(super) struct Copier<'a> {
    launch: &'a Launch,
    workspace: &'a Workspace,
    staging: &'a Path,
    /// A snapshot must have all that is at or below this path.
    required: Option<&'a Path>,
    /// The copies of the last snapshot that the next one can use.
    copies: BTreeMap<Stamp, u64>,
    next_copy: u64,
    /// The entries of the last snapshot without its streams, if they are known.
    files: Option<Entries>,
    /// The entries of the restored checkpoint, until the first snapshot.
    restored: Entries,
    /// A warning about the changes that the last snapshot lacks.
    pub(super) omission: Option<String>,
}

/// A snapshot in progress.
struct Draft<'a> {
    work: JobFiles,
    job: Option<LiveJob>,
    writers: BTreeMap<String, Writer>,
    /// A file that has last changed before this time cannot change and keep its stamp.
    settled_ns: i128,
    entries: Entries,
    listing_bytes: usize,
    content_bytes: u64,
    hole_bytes: u64,
    copies: BTreeMap<Stamp, u64>,
    omissions: Omissions<'a>,
}

impl<'a> Copier<'a> {
    pub(super) fn new(
        launch: &'a Launch,
        workspace: &'a Workspace,
        plan: &'a CheckpointPlan,
    ) -> Self {
        let required = if launch.connectivity.is_interactive() {
            plan.policy.path.as_deref()
        } else {
            Some("")
        };
        Self {
            launch,
            workspace,
            staging: &plan.staging,
            required: required.map(Path::new),
            copies: BTreeMap::new(),
            next_copy: 0,
            files: plan.resume.is_none().then(BTreeMap::new),
            restored: BTreeMap::new(),
            omission: None,
        }
    }

    /// Takes an entry of the restored checkpoint as its last copy. Otherwise, a snapshot on a full
    /// disk would replace the checkpoint with one that lacks the file. `blob` has a file's content.
    pub(super) fn adopt(&mut self, name: &str, (entry, time): TimedEntry, blob: Option<&Path>) {
        let copy = self.next_copy;
        let entry = match (entry, blob) {
            (TreeEntry::Directory, _) => SnapshotEntry::Directory,
            (TreeEntry::Link(target), _) => SnapshotEntry::Link(target),
            (file, Some(blob)) if fs::hard_link(blob, copy_path(self.staging, copy)).is_ok() => {
                self.next_copy += 1;
                SnapshotEntry::File {
                    copy,
                    is_executable: matches!(file, TreeEntry::Executable(_)),
                }
            }
            // Without hard links, such a snapshot only names the file.
            _ => return,
        };
        self.restored.insert(name.to_owned(), (entry, time));
    }

    /// Returns a snapshot, or `None` if the last one has the same files. It is discarded if `check`
    /// fails afterwards.
    pub(super) fn take(
        &mut self,
        job: Option<LiveJob>,
        logs: &[Log; 2],
        check: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<Option<Snapshot>> {
        let first_copy = self.next_copy;
        let taken = self.draft(job).and_then(|mut draft| {
            let files = Some(draft.entries.clone());
            if files == self.files {
                self.omission = draft.omissions.warning();
                return Ok(None);
            }
            self.add_streams(&mut draft, logs)?;
            check()?;
            self.files = files;
            self.restored.clear();
            self.copies = draft.copies;
            self.omission = draft.omissions.warning();
            Ok(Some(Snapshot {
                entries: draft.entries,
                ..Snapshot::default()
            }))
        });
        if taken.is_err() {
            for copy in first_copy..self.next_copy {
                fs::remove_file(copy_path(self.staging, copy))?;
            }
        }
        taken
    }

    fn draft(&mut self, job: Option<LiveJob>) -> io::Result<Draft<'a>> {
        let settled = sys::time(ClockId::Realtime).saturating_sub(RACY_AGE);
        let mut draft = Draft {
            work: self.workspace.open()?,
            job,
            writers: job
                .map(|job| observe::writers(job.init, &self.workspace.seen_as))
                .unwrap_or_default(),
            settled_ns: settled.as_nanos().cast_signed(),
            entries: BTreeMap::new(),
            listing_bytes: 0,
            content_bytes: 0,
            hole_bytes: 0,
            copies: BTreeMap::new(),
            omissions: Omissions::new(self.required),
        };

        for Candidate { path, kind, .. } in self.select(&mut draft)? {
            match self.add(&mut draft, &path, kind) {
                Ok(()) => {}
                // The job has removed it since the search, perhaps to replace it.
                Err(Obstacle::Io(error)) if error.kind() == io::ErrorKind::NotFound => {
                    if !draft.omissions.is_required(&path) {
                        self.keep_last_copies(&mut draft, &path)?;
                    }
                }
                Err(obstacle) => {
                    draft.omissions.add(&path, &obstacle)?;
                    self.keep_last_copies(&mut draft, &path)?;
                }
            }
        }
        Ok(draft)
    }

    /// Returns the job's changes, in the order in which they get room.
    fn select(&self, draft: &mut Draft<'_>) -> io::Result<Vec<Candidate>> {
        let work = &draft.work;
        let omissions = &mut draft.omissions;
        let mut selection = Selection::new(work);

        let search = Search::of_running(self.workspace, self.launch.outputs, "".as_ref());
        for path in search.touched.keys().filter(|path| !path.is_empty()) {
            if work
                .entry(path.as_ref())
                .is_err_and(|error| error.is_not_found())
            {
                selection.add(path, Kind::Deleted, omissions)?;
            }
        }

        let job = draft.job;
        let mut changes = 0_u64;
        search.run(work, &mut |path, change| {
            changes += 1;
            if let Some(job) = job.filter(|_| changes.is_multiple_of(CHUNK_CHANGES)) {
                job.pause_if_due();
            }

            let kind = match change {
                Change::File(file) => Kind::File {
                    bytes: file.metadata()?.len(),
                },
                Change::Link(target) => Kind::Link(target),
                Change::EmptyDirectory => Kind::EmptyDirectory,
                Change::Unreadable(error) => Kind::Unreadable(error.kind()),
                Change::Omitted(Omission::InvalidName) => {
                    return omissions.add(path, &Obstacle::InvalidName);
                }
                Change::Omitted(_) => return Ok(()),
            };
            selection.add(path, kind, omissions)
        })?;
        Ok(selection.into_sorted())
    }

    fn add(&mut self, draft: &mut Draft<'_>, path: &str, kind: Kind) -> Result<(), Obstacle> {
        match kind {
            Kind::File { .. } => self.add_file(draft, path),
            Kind::Link(target) => {
                let target = target
                    .to_str()
                    .filter(|target| target.len() <= PATH_BYTES_MAX)
                    .ok_or(Obstacle::InvalidName)?;
                draft.insert_without_copy(path, SnapshotEntry::Link(target.to_owned()))
            }
            Kind::EmptyDirectory if path.is_empty() => Ok(()),
            Kind::EmptyDirectory => draft.insert_without_copy(path, SnapshotEntry::Directory),
            Kind::Deleted => draft.insert(
                format!("{DELETED_PREFIX}{path}"),
                SnapshotEntry::Directory,
                None,
            ),
            Kind::Unreadable(kind) => Err(Obstacle::Io(kind.into())),
        }
    }

    fn add_file(&mut self, draft: &mut Draft<'_>, path: &str) -> Result<(), Obstacle> {
        // Check every limit first, so that no copy is made in vain. An open file has two entries.
        let name = format!("{FILES_PREFIX}{path}");
        draft.insert_parents(path)?;
        draft.check_listing(&name, 2 * (ENTRY_BYTES + name.len()))?;

        let file = draft.work.file(path.as_ref())?;
        let metadata = file.metadata()?;
        let mut holes = draft.hole_bytes;
        if !draft.omissions.is_required(path) {
            holes = holes.saturating_add(hole_bytes(&file, &metadata)?);
        }
        if holes > HOLE_BYTES_MAX {
            return Err(Obstacle::Sparse);
        }
        let content_bytes = draft.content_with(metadata.len(), self.launch)?;

        let copy = self.copy(&file, &metadata, draft.job)?;
        draft.hole_bytes = holes;
        draft.content_bytes = content_bytes;

        // A write through a mapping need not change the stamp, so an open file is copied again each
        // time.
        let stamp = Stamp::from(&metadata);
        if draft.writers.contains_key(path) || Stamp::from(&file.metadata()?) != stamp {
            draft.insert(
                format!("{OPEN_PREFIX}{path}"),
                SnapshotEntry::Directory,
                None,
            )?;
        } else if i128::from(stamp.changed_ns) < draft.settled_ns {
            draft.copies.insert(stamp, copy);
        }

        let entry = SnapshotEntry::File {
            copy,
            is_executable: metadata.mode() & libc::S_IXUSR != 0,
        };
        draft.insert(name, entry, Some(modified_ns(&metadata)))
    }

    /// Adds what the last checkpoint has at and below `path`, as far as it fits.
    fn keep_last_copies(&self, draft: &mut Draft<'_>, path: &str) -> io::Result<()> {
        let last = self.files.as_ref().unwrap_or(&self.restored);
        let top = format!("{FILES_PREFIX}{path}");
        let prefix = format!("{top}/");
        let below = last
            .range(prefix.clone()..)
            .take_while(|(name, _)| name.starts_with(&prefix));
        if draft.entries.contains_key(&top) || draft.insert_parents(path).is_err() {
            return Ok(());
        }

        // In this order, each directory comes before what it holds.
        for (name, (entry, modified_ns)) in last.get_key_value(&top).into_iter().chain(below) {
            let bytes = match entry {
                SnapshotEntry::File { copy, .. } => {
                    copy_path(self.staging, *copy).metadata()?.len()
                }
                SnapshotEntry::Directory | SnapshotEntry::Link(_) => 0,
            };
            let Ok(content_bytes) = draft.content_with(bytes, self.launch) else {
                continue;
            };
            if draft
                .insert(name.clone(), entry.clone(), *modified_ns)
                .is_err()
            {
                break;
            }
            draft.content_bytes = content_bytes;
        }
        Ok(())
    }

    fn add_streams(&mut self, draft: &mut Draft<'_>, logs: &[Log; 2]) -> io::Result<()> {
        for (name, log) in STREAMS.into_iter().zip(logs) {
            match self.create(log.bytes, |file| log.copy_to(file)) {
                Ok(copy) => {
                    let entry = SnapshotEntry::File {
                        copy,
                        is_executable: false,
                    };
                    draft.entries.insert(name.to_owned(), (entry, None));
                }
                Err(obstacle) => draft.omissions.add(&format!("/dev/{name}"), &obstacle)?,
            }
        }

        let seen_as = self.workspace.seen_as.to_string_lossy().into_owned();
        let link = (SnapshotEntry::Link(seen_as), None);
        draft.entries.insert(WORK_DIR_LINK.to_owned(), link);
        Ok(())
    }

    fn copy(
        &mut self,
        mut file: &File,
        metadata: &Metadata,
        job: Option<LiveJob>,
    ) -> Result<u64, Obstacle> {
        if let Some(copy) = self.copies.get(&Stamp::from(metadata)) {
            return Ok(*copy);
        }
        self.create(metadata.len(), |target| {
            file.rewind()?;
            for offset in (0..metadata.len()).step_by(CHUNK_BYTES as usize) {
                if let Some(job) = job {
                    job.pause_if_due();
                }
                io::copy(
                    &mut file.take(CHUNK_BYTES.min(metadata.len() - offset)),
                    target,
                )?;
            }
            Ok(())
        })
    }

    /// Makes a copy of `bytes` with `fill`, and returns its number. No partial copy remains.
    fn create(
        &mut self,
        bytes: u64,
        fill: impl FnOnce(&mut File) -> io::Result<()>,
    ) -> Result<u64, Obstacle> {
        disk::check_room(self.launch, self.staging, bytes).map_err(Obstacle::DiskFull)?;
        let copy = self.next_copy;
        let path = copy_path(self.staging, copy);
        if let Err(error) = fill(&mut File::create_new(&path)?) {
            fs::remove_file(&path)?;
            return Err(error.into());
        }
        self.next_copy += 1;
        Ok(copy)
    }
}

impl Draft<'_> {
    /// Returns the size of the content with `bytes` more. Holes and hard links take no space in the
    /// job's directory, but their copies do.
    fn content_with(&self, bytes: u64, launch: &Launch) -> Result<u64, Obstacle> {
        let content_bytes = self.content_bytes.saturating_add(bytes);
        match launch.limits.written_bytes {
            Some(limit) if content_bytes > limit => Err(Obstacle::TooLarge {
                limit_mib: limit >> 20,
            }),
            _ => Ok(content_bytes),
        }
    }

    fn check_listing(&self, name: &str, bytes: usize) -> Result<(), Obstacle> {
        // The prefix can make a valid path too long.
        check_path(name).map_err(|_| Obstacle::InvalidName)?;
        if self.listing_bytes + bytes > LISTING_BYTES_MAX {
            return Err(Obstacle::TooMany);
        }
        Ok(())
    }

    fn insert_without_copy(&mut self, path: &str, entry: SnapshotEntry) -> Result<(), Obstacle> {
        self.insert_parents(path)?;
        self.insert(format!("{FILES_PREFIX}{path}"), entry, None)
    }

    fn insert_parents(&mut self, path: &str) -> Result<(), Obstacle> {
        for parent in new_parents("", path) {
            let name = format!("{FILES_PREFIX}{parent}");
            if !self.entries.contains_key(&name) {
                let metadata = self.work.directory(parent.as_ref())?.metadata()?;
                self.insert(name, SnapshotEntry::Directory, Some(modified_ns(&metadata)))?;
            }
        }
        Ok(())
    }

    fn insert(
        &mut self,
        name: String,
        entry: SnapshotEntry,
        modified_ns: Option<i64>,
    ) -> Result<(), Obstacle> {
        let target_bytes = if let SnapshotEntry::Link(target) = &entry {
            target.len()
        } else {
            0
        };
        let bytes = ENTRY_BYTES + name.len() + target_bytes;
        self.check_listing(&name, bytes)?;
        self.listing_bytes += bytes;
        self.entries.insert(name, (entry, modified_ns));
        Ok(())
    }
}

fn modified_ns(metadata: &Metadata) -> i64 {
    nanoseconds(metadata.mtime(), metadata.mtime_nsec())
}
