//! A directory that receives output files.
//!
//! The paths come from a remote program, so they are untrusted. A [`ConfinedDir`] keeps every write
//! inside the directory, and never shows a half-written file. [`Names`] says which files are
//! renamed. Whatever a result replaces moves to `.replaced/`.
//!
//! The place of a file does not depend on the order in which the parts end. For the part
//! `mon/a.txt`, `out/x` becomes:
//!
//! | case | path |
//! |---|---|
//! | normally | `mon/x` |
//! | several parts wrote `mon/x` | `mon/part-a.txt/x`, and likewise for each of them |
//! | the part is a row of a sweep, and `x` is not named after it | `mon/part-a.txt/x` |
//! | the part failed | `.failed/mon/part-a.txt/x` |
//! | the part was stopped | `.stopped/mon/part-a.txt/x` |

mod leftovers;
mod links;
mod project;
mod rerun;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail};
use clap::Args;
use mesh30k_blobs::sync_group;
use mesh30k_client::manifest::RECORDS_DIR;
use mesh30k_ledger::types::{TimeMs, visible};
use mesh30k_platform::files::confined::{ConfinedDir, ConfinedError, Rules};
use mesh30k_tasks_core::spec::layout::PartDirs;
use mesh30k_terminal::count;
use mesh30k_text::CommandLine;
use mesh30k_types::blob::check_path;
use mesh30k_types::output::{Exit, PathSample, is_setting};
use mesh30k_types::result_names::{
    UNTRUSTED, is_command, original_path, path_outside_projects, safe_path,
};

pub(in crate::cmd::task) use self::links::resolve_link;
use super::provenance::{ExistingFile, write_result, writing_task};

/// Hidden names are allowed here, because [`OutputDir::save`] checks them itself. Writes are not
/// synced one by one, which would be slow; [`OutputDir::sync`] syncs them in batches.
const RULES: Rules = Rules {
    allows_hidden: true,
    is_durable: false,
};
/// Holds the files of failed parts. It is hidden, so that neither a glob nor a later `--each` takes
/// them for results.
pub(super) const FAILED_DIR: &str = ".failed";
/// Holds the incomplete files of stopped parts. It is hidden for the same reason as [`FAILED_DIR`].
pub(super) const STOPPED_DIR: &str = ".stopped";
/// Holds the files that results have replaced, by the part that wrote them.
const REPLACED_DIR: &str = ".replaced";

/// A summary whose list of files is longer than this names only the first.
const SUMMARY_BYTES_MAX: usize = 100;

/// What the user lets the hosts do in the output directory.
#[derive(Args, Clone, Copy, Default)]
pub(crate) struct Consent {
    /// Let output files enter a project's top directory without a question, and replace its source
    /// code; old files move to DIR/.replaced/.
    #[arg(long)]
    pub(super) overwrite: bool,
    /// Trust the hosts: do not add .untrusted to the names of code, project files and hidden files.
    #[arg(long)]
    pub(crate) keep_names: bool,
}

/// The task whose files are saved.
#[derive(Clone)]
pub(crate) struct Producer {
    /// Its short id.
    pub(crate) id: String,
    /// The task's creation time, on the system clock.
    pub(crate) created: TimeMs,
    pub(crate) remedy: Remedy,
}

/// How a user who trusts the hosts gets the original names.
#[derive(Clone, Copy)]
pub(crate) enum Remedy {
    /// The user fetches the result into this directory again.
    FetchHere,
    /// The user fetches the result again, into the directories that the task records.
    Fetch,
    /// The user repeats the command with this option.
    Add(&'static str),
}

/// Which file names from the hosts a directory accepts unchanged. Other files are renamed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Names {
    /// Only the names of data files; see [`safe_path`].
    Data,
    /// See [`path_outside_projects`].
    OutsideProjects,
    All,
}

/// Something that the user must know about a path.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Notice {
    /// The user's file stays, because it is newer than the task.
    Edited,
    /// The same, but the file is this task's result, which the user has edited.
    Revised,
    /// A result was renamed, and a different, older file still has its original name.
    Stale,
    Replaced,
    /// A row has run again, and its directory still has a file that may be the user's.
    Unclaimed,
    Renamed,
    LinkAsText,
    /// A link or an empty directory is missing.
    NotCreated,
}

/// The notices about a result that is not where a script would read it. They fail the command.
const REFUSALS: [Notice; 3] = [Notice::Stale, Notice::Edited, Notice::NotCreated];

/// Whether a result may take a path.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TargetState {
    Free,
    /// The user's file has the same content.
    Identical,
    /// The user's file stays, because it is newer than the task.
    Edited,
}

#[derive(PartialEq, Eq)]
enum Saved {
    File,
    /// A link, with the path of its target in the output directory.
    Link(String),
    Directory,
}

/// The two paths that a part's file can get: `shared` normally, and `own`, in the part's own
/// directory, after a collision or a failure.
struct Places {
    shared: String,
    own: String,
    may_share: bool,
    is_renamed: bool,
}

/// A directory that receives the output files of one task.
pub(crate) struct OutputDir {
    path: PathBuf,
    root: ConfinedDir,
    names: Names,
    remedy: Remedy,
    task_id: String,
    task_created: SystemTime,
    notices: BTreeMap<Notice, PathSample>,
    /// What the directory holds of this task.
    saved: BTreeMap<String, Saved>,
    /// The part of each saved file, and whether the task's record has yet to log the file.
    writers: BTreeMap<String, (u32, bool)>,
    deferred: Vec<links::Deferred>,
    /// The files that are renamed because they are commands, by part and path in the job.
    commands: BTreeSet<(u32, String)>,
    /// The parts with a file whose content is only on the node.
    unsaved_parts: BTreeSet<u32>,
    /// The paths that were saved or moved since the last sync.
    unsynced: BTreeSet<String>,
    /// Each shared path that a successful part wrote. The value is the path to which the file moves
    /// after a collision, or `None` if it has moved or must not move.
    claims: BTreeMap<String, Option<String>>,
    /// The paths of the files that are in a part's own directory.
    separated: BTreeSet<String>,
    /// Describes the first path that several parts wrote.
    collision: Option<String>,
    /// True if the directory may hold files of this task that `claims` lacks, because their
    /// archives were evicted.
    has_unknown_files: bool,
    /// The existing own directories of the parts with evicted archives, by shared directory.
    evicted_dirs: BTreeMap<String, Vec<String>>,
    /// The directory of one row, if the task is a sweep.
    row_dir: Option<String>,
}

/// How a part has ended, which decides where its files go.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    Succeeded,
    Failed,
    Stopped,
}

/// The part that wrote a file.
#[derive(Clone)]
pub(crate) struct Origin {
    part: u32,
    dirs: PartDirs,
    ending: Ending,
    /// True if this command has retried the part, so that no earlier delivery has saved its files.
    pub(super) is_retried: bool,
    /// True if an earlier delivery may have saved the part's files. A file that is newer than the
    /// task is then kept, because it is either that copy or the user's edit of it.
    pub(super) is_repeated: bool,
    /// True if the task continues the work of others, so that their files are not out of date.
    pub(super) is_later_step: bool,
}

impl Consent {
    /// Returns the rule for a directory that has the rule `default` without consent.
    pub(crate) const fn names(self, default: Names) -> Names {
        if self.keep_names { Names::All } else { default }
    }
}

impl Saved {
    fn describe(&self, path: &str) -> String {
        match self {
            Self::File => path.to_owned(),
            Self::Link(target) => format!("{path} -> {target}"),
            Self::Directory => format!("{path}/"),
        }
    }
}

impl Ending {
    pub(crate) const fn of(exit: &Exit) -> Self {
        match exit {
            Exit::Code(0) => Self::Succeeded,
            Exit::Stopped => Self::Stopped,
            _ => Self::Failed,
        }
    }
}

impl Origin {
    pub(crate) fn new(part: u32, name: &str, ending: Ending) -> Self {
        Self::with_dirs(part, PartDirs::new(part, name), ending)
    }

    /// Returns where a file of the part goes, unless it collides or is renamed.
    pub(super) fn usual_path(&self, path: &str) -> PathBuf {
        let dir = if self.dirs.may_share(path) {
            &self.dirs.shared
        } else {
            &self.dirs.own
        };
        Path::new(dir).join(path)
    }

    pub(super) const fn with_dirs(part: u32, dirs: PartDirs, ending: Ending) -> Self {
        Self {
            part,
            dirs,
            ending,
            is_retried: false,
            is_repeated: false,
            is_later_step: false,
        }
    }
}

impl OutputDir {
    /// Creates the directory if needed, and checks that it is writable.
    pub(crate) fn prepare(path: &Path) -> Result<ConfinedDir> {
        if path.is_file() {
            bail!("{} is a file, but --out needs a directory", path.display());
        }
        let open = || -> Result<ConfinedDir> {
            fs::create_dir_all(path)?;
            let root = ConfinedDir::open(path, RULES)?;
            root.check_writable(Path::new(""))?;
            Ok(root)
        };
        open().with_context(|| format!("cannot write to the output directory {}", path.display()))
    }

    /// Prepares the directory for the files of one task.
    pub(crate) fn open(path: &Path, task: Producer, names: Names) -> Result<Self> {
        Ok(Self {
            path: path.to_owned(),
            root: Self::prepare(path)?,
            names,
            remedy: task.remedy,
            task_created: UNIX_EPOCH + Duration::from_millis(task.created.0),
            task_id: task.id,
            notices: BTreeMap::new(),
            saved: BTreeMap::new(),
            writers: BTreeMap::new(),
            deferred: Vec::new(),
            commands: BTreeSet::new(),
            unsaved_parts: BTreeSet::new(),
            unsynced: BTreeSet::new(),
            claims: BTreeMap::new(),
            separated: BTreeSet::new(),
            collision: None,
            has_unknown_files: false,
            evicted_dirs: BTreeMap::new(),
            row_dir: None,
        })
    }

    /// Saves a file of a part, whose content `fill` writes.
    pub(crate) fn save(
        &mut self,
        origin: &Origin,
        path: &str,
        is_executable: bool,
        fill: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<()> {
        check_path(path)?;
        if is_command(path, is_executable) {
            self.commands.insert((origin.part, path.to_owned()));
        }
        let places = self.places(origin, path);
        let target = self.place(origin, &places)?;
        if places.is_renamed {
            self.note(Notice::Renamed, &target);
        }
        if origin.is_repeated && self.has_recent_content(&target).unwrap_or(false) {
            // The earlier delivery may have ended before its sync.
            self.unsynced.insert(target.clone());
            self.saved.insert(target, Saved::File);
            return Ok(fill(&mut io::sink())?);
        }
        self.write(origin.part, &target, is_executable, None, fill)?;
        self.writers.insert(target.clone(), (origin.part, true));

        if places.is_renamed && self.differs(&original_path(&target), &target) {
            self.note(Notice::Stale, &original_path(&target));
        }
        if self.names == Names::All {
            self.remove_renamed_copy(&target);
        }
        Ok(())
    }

    /// Returns whether both files exist, with different contents.
    fn differs(&self, left: &str, right: &str) -> bool {
        let Ok(Some(left)) = ExistingFile::read(&self.root, left) else {
            return false;
        };
        ExistingFile::read(&self.root, right)
            .is_ok_and(|right| right.is_some_and(|right| right.content != left.content))
    }

    /// Removes the unchanged copy of a file that an earlier delivery has saved under another name.
    fn remove_renamed_copy(&self, path: &str) {
        let mut renamed = safe_path(path, path);
        if renamed == path {
            renamed.push_str(UNTRUSTED);
        }
        if let Ok(Some(copy)) = ExistingFile::read(&self.root, &renamed)
            && copy.writer.is_some()
            && !self.differs(path, &renamed)
        {
            // A copy that remains does no harm.
            _ = self.root.remove(renamed.as_ref());
        }
    }

    /// Writes a file at its final path, unless the user's file must stay there. `modified` defaults
    /// to now.
    fn write(
        &mut self,
        part: u32,
        target: &str,
        is_executable: bool,
        modified: Option<SystemTime>,
        fill: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<()> {
        let writer = if part == 0 {
            self.task_id.clone()
        } else {
            format!("{}-{part}", self.task_id)
        };

        let mut room = TargetState::Free;
        let mut lock = None;
        let root = self.root.directory(Path::new(""))?;
        let written = root.replace_if(target.as_ref(), |file| {
            let content = write_result(file, target, &writer, fill)?;
            if is_executable {
                make_executable(file)?;
            }
            if let Some(modified) = modified {
                file.set_modified(modified)?;
            }

            // Check the existing file last, because the user may edit it during a long download.
            lock = self.lock();
            room = self.make_room(target, content, is_executable, Some(&writer))?;
            Ok(room == TargetState::Free)
        });
        drop(lock);
        written.with_context(|| {
            format!(
                "cannot write {}",
                visible(&self.path.join(target).to_string_lossy())
            )
        })?;

        self.record(part, target, room);
        if room != TargetState::Free {
            // A later collision must not move the user's file.
            self.claims
                .entry(target.to_owned())
                .and_modify(|own| *own = None);
        }
        Ok(())
    }

    /// Waits until the saved files and their names are on disk. Only then may the node evict its
    /// own copies.
    pub(crate) fn sync(&mut self) -> Result<()> {
        let files = Vec::from_iter(self.unsynced.iter().map(|name| self.path.join(name)));
        sync_group(&self.path, &files)
            .with_context(|| format!("cannot sync {} to disk", self.path.display()))?;
        self.unsynced.clear();
        Ok(())
    }

    /// Returns whether the directory lacks a file of this part, so that the node must keep its
    /// result.
    pub(crate) fn is_unsaved(&self, part: u32) -> bool {
        self.unsaved_parts.contains(&part)
    }

    /// Names the results that are missing, and the old files that a script could take for them.
    pub(crate) fn refusal(&self) -> Option<String> {
        let refusals = Vec::from_iter(REFUSALS.into_iter().filter_map(|it| self.explain(it)));
        (!refusals.is_empty()).then(|| refusals.join("\n"))
    }

    /// Says which files were replaced, if any.
    pub(super) fn replacements(&self) -> Option<String> {
        self.explain(Notice::Replaced)
    }

    /// Says which files were renamed, if any.
    pub(crate) fn renamings(&self) -> Option<String> {
        self.explain(Notice::Renamed)
    }

    fn explain(&self, notice: Notice) -> Option<String> {
        let paths = self.notices.get(&notice)?;
        let files = count(paths.count(), "file");
        let dir = self.path.display();
        let id = &self.task_id;

        let mut fetch = CommandLine::new("mesh30k task result").arg(id);
        if matches!(self.remedy, Remedy::FetchHere) {
            fetch = fetch.words("--out").path(&self.path);
        }
        let (again, keep_names) = match self.remedy {
            Remedy::FetchHere | Remedy::Fetch => (
                format!("run `{fetch}`"),
                format!("run `{fetch} --keep-names`"),
            ),
            Remedy::Add(option) => ("repeat the command".to_owned(), format!("add {option}")),
        };

        Some(match notice {
            Notice::Stale => format!(
                "did not replace {files} in {dir}, because only data keeps its name: {paths}\n\
                 The new versions end in .untrusted. If you trust the hosts, {keep_names}"
            ),
            Notice::Edited | Notice::Revised => format!(
                "kept {files} in {dir} that changed after the task began: {paths}\n\
                 To get the task's version, move yours away and {again}"
            ),
            Notice::Replaced => {
                format!(
                    "warning: task {id} replaced {files} in {dir}, and kept the old content in \
                     {paths}"
                )
            }
            Notice::Unclaimed => format!(
                "warning: kept {files} in {dir} that may be yours, beside the new results of their \
                 rows: {paths}; delete what is out of date"
            ),
            Notice::Renamed => format!(
                "warning: renamed {files} in {dir} that your tools might run: {paths}\n\
                 If you trust the hosts, {keep_names}"
            ),
            Notice::LinkAsText => format!(
                "saved the targets of links that lead outside the result as text, in {dir}: {paths}"
            ),
            Notice::NotCreated => format!(
                "cannot create these links or empty directories in {dir}: {paths}\n\
                 Move away what has their names, and {again}"
            ),
        })
    }

    /// Records a part whose archive the node has evicted. Any files that an earlier delivery saved
    /// for that part are the only copies.
    pub(super) fn note_evicted(&mut self, origin: Origin) {
        self.has_unknown_files = true;
        if self.root.directory(origin.dirs.own.as_ref()).is_ok() {
            self.evicted_dirs
                .entry(origin.dirs.shared)
                .or_default()
                .push(origin.dirs.own);
        }
    }

    /// Returns the directory with the incomplete files of stopped parts, if there are any.
    pub(super) fn stopped_dir(&self) -> Option<PathBuf> {
        self.saved
            .keys()
            .any(|path| Path::new(path).starts_with(STOPPED_DIR))
            .then(|| self.path.join(STOPPED_DIR))
    }

    pub(super) fn has_saved(&self) -> bool {
        !self.saved.is_empty()
    }

    /// Returns this directory's path, and the files that were saved since the last call, each with
    /// its part.
    pub(super) fn take_saved_files(&mut self) -> (PathBuf, Vec<(String, u32)>) {
        let mut files = Vec::new();
        for (path, (part, is_new)) in &mut self.writers {
            if std::mem::take(is_new) && self.saved.contains_key(path) {
                files.push((path.clone(), *part));
            }
        }
        (self.path.clone(), files)
    }

    /// Returns whether the task has no file for this directory.
    pub(super) fn is_unused(&self) -> bool {
        self.claims.is_empty() && !self.has_unknown_files
    }

    /// Names the files of the successful parts.
    pub(crate) fn summary(&self) -> Option<String> {
        let described = self.results().map(|(path, saved)| saved.describe(path));
        let described = Vec::from_iter(described.filter(|path| !is_setting(path)));
        let mut paths = sample(described.iter()).to_string();
        if let [first, others @ ..] = described.as_slice()
            && !others.is_empty()
            && paths.len() > SUMMARY_BYTES_MAX
        {
            paths = format!("{} and {} more", visible(first), others.len());
        }

        let files = count(described.len(), "file");
        (!described.is_empty())
            .then(|| format!("saved {files} in {}: {paths}", self.path.display()))
    }

    /// Says where files are, if they are not where the user expects them.
    pub(crate) fn messages(&self) -> Vec<String> {
        let mut messages = Vec::from_iter(self.collision.clone());
        let warnings = self
            .notices
            .keys()
            .filter(|notice| !REFUSALS.contains(notice));
        messages.extend(warnings.filter_map(|notice| self.explain(*notice)));
        let failed = sample(
            self.saved
                .keys()
                .filter_map(|path| path.strip_prefix(FAILED_DIR)?.strip_prefix('/')),
        );
        if failed.count() > 0 {
            messages.push(format!(
                "the files of failed parts are in {}: {failed}",
                self.path.join(FAILED_DIR).display()
            ));
        }
        messages
    }

    /// Returns what was saved of the successful parts.
    fn results(&self) -> impl Iterator<Item = (&String, &Saved)> {
        self.saved.iter().filter(|(path, _)| {
            ![FAILED_DIR, STOPPED_DIR]
                .iter()
                .any(|dir| Path::new(path).starts_with(dir))
        })
    }

    /// Returns the two possible paths for a part's file. For a directory, `path` must end with a
    /// slash; the returned paths never do.
    fn places(&self, origin: &Origin, path: &str) -> Places {
        let is_command = self.commands.contains(&(origin.part, path.to_owned()));
        let [shared, own] = [&origin.dirs.shared, &origin.dirs.own].map(|dir| {
            let renamed = self.renamed(&format!("{dir}{path}"), origin, is_command);
            renamed.trim_end_matches('/').to_owned()
        });

        let own = match origin.ending {
            Ending::Succeeded => own,
            Ending::Failed => format!("{FAILED_DIR}/{own}"),
            Ending::Stopped => format!("{STOPPED_DIR}/{own}"),
        };
        Places {
            is_renamed: shared.strip_prefix(&origin.dirs.shared)
                != Some(path.trim_end_matches('/')),
            may_share: origin.dirs.may_share(path),
            shared,
            own,
        }
    }

    /// Applies this directory's rule for names to a path.
    fn renamed(&self, path: &str, origin: &Origin, is_command: bool) -> String {
        match self.names {
            Names::Data => {
                let safe = safe_path(path, &origin.dirs.own);
                if is_command && !safe.ends_with(UNTRUSTED) {
                    format!("{safe}{UNTRUSTED}")
                } else {
                    safe
                }
            }
            Names::OutsideProjects => {
                outside_records(&path_outside_projects(path, &origin.dirs.own))
            }
            Names::All => outside_records(path),
        }
    }

    /// Chooses the path of a file, and moves the files that collide with it.
    fn place(&mut self, origin: &Origin, places: &Places) -> Result<String> {
        let shared = places.shared.clone();
        let own = places.own.clone();
        if origin.ending != Ending::Succeeded {
            return self.reserve(own);
        }

        let path = shared.strip_prefix(&origin.dirs.shared).unwrap_or(&shared);
        let colliding = self.colliding(&shared);
        // An earlier run of the row may have collided with rows that this task lacks.
        let was_separated =
            origin.dirs.is_row() && places.may_share && self.root.file(own.as_ref()).is_ok();
        if places.may_share
            && !was_separated
            && colliding.is_empty()
            && !self.separated.contains(&shared)
            && !self.collides_with_evicted(origin, path)
        {
            self.claims.insert(shared.clone(), Some(own));
            return Ok(shared);
        }

        // The parts collide on this path, so each file moves to its part's own directory.
        for from in colliding {
            let Some(to) = self.claims.get_mut(&from).and_then(Option::take) else {
                continue;
            };
            let to = self.reserve(to)?;
            let moved = self.relocate(origin, &from, &to);
            moved.with_context(|| {
                format!("cannot move {from} to {to} in {}", self.path.display())
            })?;
        }

        if self.collision.is_none() && !origin.dirs.is_row() && !is_setting(&shared) {
            self.collision = Some(format!(
                "several parts wrote {shared}, so each has its own directory, as in {}",
                self.path.join(&own).display()
            ));
        }
        self.claims.insert(shared, None);
        self.reserve(own)
    }

    /// Moves a saved file that collides with one of `origin`. An earlier or concurrent delivery,
    /// such as that of `--detach`, may have done so already, and the user may have edited that
    /// copy.
    fn relocate(&mut self, origin: &Origin, from: &str, to: &str) -> Result<()> {
        let _lock = self.lock();
        self.saved.remove(from);
        if let Some((part, _)) = self.writers.remove(from) {
            self.writers.insert(to.to_owned(), (part, true));
        }
        let Some(saved) = ExistingFile::read(&self.root, from)? else {
            self.root.file(to.as_ref())?;
            self.record(origin.part, to, TargetState::Identical);
            return Ok(());
        };

        let room = self.make_room(
            to,
            saved.content,
            saved.is_executable,
            saved.writer.as_deref(),
        )?;
        self.record(origin.part, to, room);

        let moved = match room {
            TargetState::Free => self.root.rename(from.as_ref(), to.as_ref()),
            TargetState::Identical => self.root.remove(from.as_ref()),
            TargetState::Edited if saved.writer.is_some() => self.root.remove(from.as_ref()),
            TargetState::Edited => Ok(()),
        };

        // A missing source is no error if another delivery has moved the file meanwhile.
        let is_moved = moved.as_ref().is_err_and(ConfinedError::is_not_found)
            && self.root.file(to.as_ref()).is_ok();
        if is_moved { Ok(()) } else { Ok(moved?) }
    }

    /// Returns whether the file at `path` is newer than the task, and is not empty as it can be
    /// after a power loss.
    fn has_recent_content(&self, path: &str) -> io::Result<bool> {
        let metadata = self.root.file(Path::new(path))?.metadata()?;
        Ok(metadata.len() > 0 && metadata.modified()? >= self.task_created)
    }

    /// Locks this directory against other deliveries until the result is dropped. Returns `None` if
    /// the file system cannot lock it.
    fn lock(&self) -> Option<File> {
        File::open(&self.path).ok().filter(|dir| dir.lock().is_ok())
    }

    /// Decides whether the part `writer` may put `content` at `path`. If that would overwrite a
    /// different file, moves that file to [`REPLACED_DIR`] first.
    fn make_room(
        &mut self,
        path: &str,
        content: blake3::Hash,
        is_executable: bool,
        writer: Option<&str>,
    ) -> io::Result<TargetState> {
        let Some(old) = ExistingFile::read(&self.root, path)? else {
            return Ok(TargetState::Free);
        };
        Ok(match old.writer.as_deref() {
            Some(earlier) if old.content == content || Some(earlier) == writer => TargetState::Free,
            None if old.matches(content, is_executable) => TargetState::Identical,
            None if old.modified >= self.task_created => TargetState::Edited,
            earlier => {
                self.set_aside(path, earlier)?;
                TargetState::Free
            }
        })
    }

    /// Moves a file, a link or a directory to [`REPLACED_DIR`]. `writer` is the part that wrote
    /// it, if that is known.
    pub(crate) fn set_aside(&mut self, path: &str, writer: Option<&str>) -> io::Result<()> {
        let backup = self.move_to_replaced(path, writer)?;
        self.note(Notice::Replaced, &backup);
        Ok(())
    }

    /// Like [`Self::set_aside`], but without a warning. Returns the new path.
    fn move_to_replaced(&self, path: &str, writer: Option<&str>) -> io::Result<String> {
        let backup = match writer {
            Some(writer) => format!("{REPLACED_DIR}/{writer}/{path}"),
            None => format!("{REPLACED_DIR}/before-{}/{path}", self.task_id),
        };

        // The file may come from a directory that other users cannot enter.
        let root = self.root.directory("".as_ref())?.with_private_directories();
        match root.create(&Path::new(REPLACED_DIR).join(".gitignore"), b"*\n") {
            Ok(()) | Err(ConfinedError::Exists(_)) => {
                root.rename(path.as_ref(), backup.as_ref())?
            }
            Err(error) => return Err(error.into()),
        }
        Ok(backup)
    }

    fn record(&mut self, part: u32, path: &str, room: TargetState) {
        if room == TargetState::Edited {
            let has_arrived = writing_task(&self.path.join(path)).as_ref() == Some(&self.task_id);
            self.note(
                if has_arrived {
                    Notice::Revised
                } else {
                    Notice::Edited
                },
                path,
            );
            self.unsaved_parts.insert(part);
        } else {
            self.saved.insert(path.to_owned(), Saved::File);
            self.unsynced.insert(path.to_owned());
        }
    }

    fn note(&mut self, notice: Notice, path: &str) {
        if REFUSALS.contains(&notice) || !is_setting(path) {
            self.notices.entry(notice).or_default().add(path);
        }
    }

    /// Returns whether the files on disk suggest that an evicted part wrote the same path.
    fn collides_with_evicted(&self, origin: &Origin, path: &str) -> bool {
        let exists_in = |dir: &String| self.root.entry(&Path::new(dir).join(path)).is_ok();
        let is_taken =
            self.has_unknown_files && origin.is_retried && exists_in(&origin.dirs.shared);
        let mut siblings = self
            .evicted_dirs
            .get(&origin.dirs.shared)
            .into_iter()
            .flatten();
        is_taken || siblings.any(exists_in)
    }

    /// Takes a path in a part's own directory. Fails if another file of the task is there.
    fn reserve(&mut self, path: String) -> Result<String> {
        if self.claims.get(&path).is_some_and(Option::is_some)
            || !self.separated.insert(path.clone())
        {
            bail!(
                "several parts wrote {}; fetch them one at a time with --part",
                self.path.join(path).display()
            );
        }
        Ok(path)
    }

    /// Returns the claims that equal this path, lie below it, or are one of its parents.
    fn colliding(&self, path: &str) -> Vec<String> {
        let prefix = format!("{path}/");
        let later = self
            .claims
            .range(prefix.clone()..)
            .map(|(claim, _)| claim.as_str());
        let below = later.take_while(|claim| claim.starts_with(&prefix));
        let above = prefix.match_indices('/').map(|(at, _)| &prefix[..at]);
        above
            .filter(|parent| self.claims.contains_key(*parent))
            .chain(below)
            .map(str::to_owned)
            .collect()
    }
}

/// Renames the directory of the records in a host's path, so that no job can forge one. Some file
/// systems ignore case.
fn outside_records(path: &str) -> String {
    let names = path.split('/').map(|name| {
        let is_reserved = name
            .to_lowercase()
            .to_uppercase()
            .eq_ignore_ascii_case(RECORDS_DIR);
        let suffix = if is_reserved { UNTRUSTED } else { "" };
        format!("{name}{suffix}")
    });
    Vec::from_iter(names).join("/")
}

/// Leaves out the settings that tools have written.
fn sample(paths: impl Iterator<Item: AsRef<str>>) -> PathSample {
    let mut sample = PathSample::default();
    for path in paths.filter(|path| !is_setting(path.as_ref())) {
        sample.add(path.as_ref());
    }
    sample
}

/// Lets everyone execute the file who may read it, which respects the umask.
fn make_executable(file: &File) -> io::Result<()> {
    let mode = file.metadata()?.permissions().mode();
    file.set_permissions(Permissions::from_mode(mode | ((mode & 0o444) >> 2)))
}
