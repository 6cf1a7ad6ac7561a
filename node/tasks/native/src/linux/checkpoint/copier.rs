//! Copies what a job has changed into the staging directory.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Read as _, Seek as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use mesh30k_platform::files::confined::ConfinedDir;
use mesh30k_types::blob::{TREE_BYTES_MAX, new_parents};
use mesh30k_types::checkpoint::{
    DELETED_PREFIX, FILES_PREFIX, OPEN_PREFIX, STREAMS, WORK_DIR_LINK,
};
use mesh30k_types::output::Omission;
use rustix::process::{Pid, Signal};
use rustix::time::ClockId;

use super::observe::{self, nanoseconds};
use super::quiescence::Stamp;
use crate::linux::files::changes::{Change, Search};
use crate::linux::files::log::Log;
use crate::linux::files::workspace::Workspace;
use crate::linux::limits::disk;
use crate::linux::{processes, sys};
use crate::protocol::{CheckpointPlan, Launch};
use crate::snapshot::{Snapshot, SnapshotEntry, copy_path};

/// A job can continue itself with a timer, so it is stopped again after this many bytes.
const CHUNK_BYTES: u64 = 64 << 20;
/// What a tree stores for an entry besides its path, at most.
const ENTRY_BYTES: usize = 64;
/// The file system's clock is coarse, so a file that is younger can change and keep its stamp.
const RACY_AGE: Duration = Duration::from_millis(15);

/// A job whose processes are alive.
#[derive(Clone, Copy)]
pub(super) struct LiveJob {
    pub(super) init: Pid,
    /// From this time on the monotonic clock, the copy keeps the job stopped.
    pub(super) pause_at: Duration,
}

/// Takes the snapshots of one run.
pub(super) struct Copier<'a> {
    launch: &'a Launch,
    workspace: &'a Workspace,
    staging: &'a Path,
    /// The copies of the last snapshot that the next one can use.
    copies: BTreeMap<Stamp, u64>,
    next_copy: u64,
    /// The entries of the last snapshot without its streams, if they are known.
    files: Option<BTreeMap<String, (SnapshotEntry, Option<i64>)>>,
    /// A warning about a file that a snapshot lacks.
    pub(super) omission: Option<String>,
}

/// A snapshot in progress.
#[derive(Default)]
struct Draft {
    snapshot: Snapshot,
    listing_bytes: usize,
    content_bytes: u64,
    copies: BTreeMap<Stamp, u64>,
}

impl<'a> Copier<'a> {
    pub(super) fn new(
        launch: &'a Launch,
        workspace: &'a Workspace,
        plan: &'a CheckpointPlan,
    ) -> Self {
        Self {
            launch,
            workspace,
            staging: &plan.staging,
            copies: BTreeMap::new(),
            next_copy: 0,
            files: plan.resume.is_none().then(BTreeMap::new),
            omission: None,
        }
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
            let files = Some(draft.snapshot.entries.clone());
            if files == self.files {
                return Ok(None);
            }
            self.add_streams(&mut draft, logs)?;
            check()?;
            self.files = files;
            self.copies = draft.copies;
            Ok(Some(draft.snapshot))
        });
        if taken.is_err() {
            for copy in first_copy..self.next_copy {
                fs::remove_file(copy_path(self.staging, copy))?;
            }
        }
        taken
    }

    fn draft(&mut self, job: Option<LiveJob>) -> io::Result<Draft> {
        let workspace = self.workspace;
        let work = workspace.open()?;
        let is_interactive = self.launch.connectivity.is_interactive();
        let settled = sys::time(ClockId::Realtime).saturating_sub(RACY_AGE);
        let settled_ns = settled.as_nanos().cast_signed();
        let writers = job
            .map(|job| observe::writers(job.init, &workspace.seen_as))
            .unwrap_or_default();

        let mut draft = Draft::default();
        let search = Search::of_running(workspace, self.launch.outputs, "".as_ref());
        for path in search.touched.keys().filter(|path| !path.is_empty()) {
            if work
                .entry(path.as_ref())
                .is_err_and(|error| error.is_not_found())
            {
                draft.insert(
                    format!("{DELETED_PREFIX}{path}"),
                    SnapshotEntry::Directory,
                    None,
                )?;
            }
        }

        search.run(&work, &mut |path, change| {
            let (entry, modified_ns) = match change {
                Change::File(file) => {
                    let metadata = file.metadata()?;
                    draft.count_content(metadata.len(), self.launch)?;
                    let stamp = Stamp::from(&metadata);
                    let copy = self.copy(&file, &metadata, job)?;

                    // A write through a mapping need not change the stamp, so an open file is
                    // copied again each time.
                    if writers.contains_key(path) || Stamp::from(&file.metadata()?) != stamp {
                        draft.insert(
                            format!("{OPEN_PREFIX}{path}"),
                            SnapshotEntry::Directory,
                            None,
                        )?;
                    } else if i128::from(stamp.changed_ns) < settled_ns {
                        draft.copies.insert(stamp, copy);
                    }

                    let is_executable = metadata.mode() & libc::S_IXUSR != 0;
                    (
                        SnapshotEntry::File {
                            copy,
                            is_executable,
                        },
                        Some(modified_ns(&metadata)),
                    )
                }
                Change::Link(target) => (
                    SnapshotEntry::Link(target.to_string_lossy().into_owned()),
                    None,
                ),
                Change::EmptyDirectory => (SnapshotEntry::Directory, None),
                // One such name must not cost a person all other files.
                Change::Omitted(omission @ Omission::InvalidName) if is_interactive => {
                    self.omission =
                        Some(format!("a checkpoint lacks {path}, which was {omission}"));
                    return Ok(());
                }
                Change::Omitted(omission @ Omission::InvalidName) => {
                    return Err(io::Error::other(format!("{path} was {omission}")));
                }
                Change::Omitted(_) => return Ok(()),
            };

            draft.insert_parents(&work, path)?;
            draft.insert(format!("{FILES_PREFIX}{path}"), entry, modified_ns)
        })?;
        Ok(draft)
    }

    fn add_streams(&mut self, draft: &mut Draft, logs: &[Log; 2]) -> io::Result<()> {
        for (name, log) in STREAMS.into_iter().zip(logs) {
            let (copy, mut file) = self.create(log.bytes)?;
            log.copy_to(&mut file)?;
            draft.insert(
                name.to_owned(),
                SnapshotEntry::File {
                    copy,
                    is_executable: false,
                },
                None,
            )?;
        }
        let seen_as = self.workspace.seen_as.to_string_lossy().into_owned();
        draft.insert(WORK_DIR_LINK.to_owned(), SnapshotEntry::Link(seen_as), None)
    }

    fn copy(
        &mut self,
        mut file: &File,
        metadata: &Metadata,
        job: Option<LiveJob>,
    ) -> io::Result<u64> {
        if let Some(copy) = self.copies.get(&Stamp::from(metadata)) {
            return Ok(*copy);
        }
        let (copy, mut target) = self.create(metadata.len())?;
        file.rewind()?;
        for offset in (0..metadata.len()).step_by(CHUNK_BYTES as usize) {
            if let Some(job) = job.filter(|job| sys::time(ClockId::Monotonic) >= job.pause_at) {
                processes::signal_all(job.init, Signal::STOP);
            }
            io::copy(
                &mut file.take(CHUNK_BYTES.min(metadata.len() - offset)),
                &mut target,
            )?;
        }
        Ok(copy)
    }

    fn create(&mut self, bytes: u64) -> io::Result<(u64, File)> {
        disk::check_room(self.launch, self.staging, bytes)
            .map_err(|full| io::Error::other(full.detail))?;
        let copy = self.next_copy;
        let file = File::create_new(copy_path(self.staging, copy))?;
        self.next_copy += 1;
        Ok((copy, file))
    }
}

impl Draft {
    /// Holes and hard links take no space in the job's directory, but their copies do.
    fn count_content(&mut self, bytes: u64, launch: &Launch) -> io::Result<()> {
        self.content_bytes = self.content_bytes.saturating_add(bytes);
        match launch.limits.written_bytes {
            Some(limit) if self.content_bytes > limit => Err(io::Error::other(format!(
                "the job's files exceed its output limit of {} MiB",
                limit >> 20
            ))),
            _ => Ok(()),
        }
    }

    fn insert_parents(&mut self, work: &ConfinedDir, path: &str) -> io::Result<()> {
        for parent in new_parents("", path) {
            let name = format!("{FILES_PREFIX}{parent}");
            if !self.snapshot.entries.contains_key(&name) {
                let metadata = work.directory(parent.as_ref())?.metadata()?;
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
    ) -> io::Result<()> {
        let target_bytes = if let SnapshotEntry::Link(target) = &entry {
            target.len()
        } else {
            0
        };
        self.listing_bytes += ENTRY_BYTES + name.len() + target_bytes;
        if self.listing_bytes > TREE_BYTES_MAX {
            let files = self.snapshot.entries.len();
            return Err(io::Error::other(format!(
                "the job has changed over {files} files; put scratch files in $TMPDIR"
            )));
        }
        self.snapshot.entries.insert(name, (entry, modified_ns));
        Ok(())
    }
}

fn modified_ns(metadata: &Metadata) -> i64 {
    nanoseconds(metadata.mtime(), metadata.mtime_nsec())
}
