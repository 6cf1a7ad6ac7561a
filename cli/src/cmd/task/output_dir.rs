//! The `--out` directory.
//!
//! The paths come from a remote program, so they are untrusted. A [`ConfinedDir`] keeps every write inside the
//! directory, and never shows a half-written file. Without the user's [`Consent`], a result replaces only an unchanged
//! earlier result, and has no hidden name such as `.git/config`.
//!
//! The place of a file does not depend on the order in which the parts end. For the part `mon/a.txt`, `out/x` becomes:
//!
//! | case | path |
//! |---|---|
//! | normally | `mon/x` |
//! | several parts wrote `mon/x` | `mon/part-a.txt/x`, and likewise for each of them |
//! | the part failed | `.failed/mon/part-a.txt/x` |
//! | the part was stopped | `.stopped/mon/part-a.txt/x` |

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
use mesh30k_files::confined::{ConfinedDir, ConfinedError, Rules, is_hidden};
use mesh30k_ledger::types::{TimeMs, is_unprintable};
use mesh30k_terminal::count;
use mesh30k_types::blob::check_path;
use mesh30k_types::output::Exit;

use super::provenance::{ExistingFile, write_result};

/// [`OutputDir::save`] checks hidden names. Syncing each file would be slow, so [`OutputDir::sync`] syncs batches.
const RULES: Rules = Rules { allows_hidden: true, is_durable: false };
/// Holds the files of failed parts. It is hidden, so that neither a glob nor a later `--each` takes them for results.
const FAILED_DIR: &str = ".failed";
/// The same for the incomplete files of stopped parts.
const STOPPED_DIR: &str = ".stopped";

/// What the user lets the hosts do in the output directory.
#[derive(Args, Clone, Copy, Default)]
pub(super) struct Consent {
    /// Let output files replace files that you have created or edited.
    #[arg(long)]
    overwrite: bool,
    /// Also save output files whose names start with a dot or contain control characters.
    #[arg(long)]
    save_hidden: bool,
}

/// Why an output file was not written.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Skip {
    /// The user's file has the same content.
    Identical,
    /// The user's file is newer than the task, so it is probably an edit of this very result.
    Edited,
    /// The user's file is older than the task.
    Occupied,
    Hidden,
}

/// The files that were skipped for one reason.
struct Skipped {
    example: PathBuf,
    files: usize,
}

/// A directory that receives the output files of one task.
pub(super) struct OutputDir {
    path: PathBuf,
    root: ConfinedDir,
    consent: Consent,
    task_created: SystemTime,
    skipped: BTreeMap<Skip, Skipped>,
    /// The parts with a file whose content is only on the node.
    unsaved_parts: BTreeSet<u32>,
    /// The paths that were saved or moved since the last sync.
    unsynced: BTreeSet<String>,
    /// Each path that a successful part wrote. While the file is there, the value is its place in case of a collision.
    claims: BTreeMap<String, Option<String>>,
    /// The paths of the files that are in a part's own directory.
    separated: BTreeSet<String>,
    /// Describes the first path that several parts wrote.
    collision: Option<String>,
    has_failed_files: bool,
    /// True if the directory may hold files of this task that `claims` lacks, because their archives were evicted.
    has_unknown_files: bool,
    /// The existing own directories of those parts, by shared directory.
    evicted_dirs: BTreeMap<String, Vec<String>>,
}

/// How a part has ended, which decides where its files go.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    Succeeded,
    Failed,
    Stopped,
}

/// The part that wrote a file. Both directories are prefixes for a relative path.
pub(super) struct Origin {
    part: u32,
    shared_dir: String,
    own_dir: String,
    ending: Ending,
    /// True if this command has retried the part, so that no earlier delivery has saved its files.
    pub(super) is_retried: bool,
    /// True if an earlier delivery may have saved the part's files. A file that is newer than the task is then kept,
    /// because it is either that copy or the user's edit of it.
    pub(super) is_repeated: bool,
}

impl Skipped {
    fn shown(&self) -> String {
        format!("{}{}", self.example.display(), if self.files > 1 { ", ..." } else { "" })
    }
}

impl Ending {
    pub(super) const fn of(exit: &Exit) -> Self {
        match exit {
            Exit::Code(0) => Self::Succeeded,
            Exit::Stopped => Self::Stopped,
            _ => Self::Failed,
        }
    }
}

impl Origin {
    /// A part whose name is not a relative path is identified by its index.
    pub(super) fn new(part: u32, name: &str, ending: Ending) -> Self {
        let name = if check_path(name).is_ok() { name } else { "" };
        let (parent, file) = name.split_at(name.rfind('/').map_or(0, |slash| slash + 1));
        // With its prefix, the label must fit the 255 bytes of a file name.
        let label = if (1..=250).contains(&file.len()) { file.to_owned() } else { part.to_string() };
        let own_dir = format!("{parent}part-{label}/");
        Self { part, shared_dir: parent.to_owned(), own_dir, ending, is_retried: false, is_repeated: false }
    }

    /// A part of a task with `--all` always has its own directory, which is named after its member.
    pub(super) fn of_member(part: u32, name: &str, ending: Ending) -> Self {
        let dir = if check_path(name).is_ok() { format!("{name}/") } else { format!("part-{part}/") };
        Self { part, shared_dir: dir.clone(), own_dir: dir, ending, is_retried: false, is_repeated: false }
    }

    /// Returns whether the file `out/PATH` would have a hidden or misleading name. An output is often named after its
    /// input, so the characters of the part's name are allowed.
    fn hides(&self, path: &str) -> bool {
        let has_hidden_name = Path::new(&self.shared_dir).join(path).iter().any(is_hidden);
        has_hidden_name || path.chars().any(|letter| is_unprintable(letter) && !self.own_dir.contains(letter))
    }
}

impl OutputDir {
    /// Creates the directory if needed, and checks that it is writable.
    pub(super) fn prepare(path: &Path) -> Result<ConfinedDir> {
        if path.is_file() {
            bail!("{} is a file, but --out needs a directory", path.display());
        }
        if holds_startup_files(path) {
            bail!(
                "hosts choose the names of output files, so they could add files that your tools run to {}; use a \
                 subdirectory, as in --out {}",
                path.display(),
                path.join("results").display()
            );
        }
        let open = || -> Result<ConfinedDir> {
            fs::create_dir_all(path)?;
            let root = ConfinedDir::open(path, RULES)?;
            root.check_writable(Path::new(""))?;
            Ok(root)
        };
        open().with_context(|| format!("cannot write to the output directory {}", path.display()))
    }

    /// Prepares the directory for the files of one task. `task_created` is on the system clock.
    pub(super) fn open(path: &Path, task_created: TimeMs, consent: Consent) -> Result<Self> {
        Ok(Self {
            path: path.to_owned(),
            root: Self::prepare(path)?,
            consent,
            task_created: UNIX_EPOCH + Duration::from_millis(task_created.0),
            skipped: BTreeMap::new(),
            unsaved_parts: BTreeSet::new(),
            unsynced: BTreeSet::new(),
            claims: BTreeMap::new(),
            separated: BTreeSet::new(),
            collision: None,
            has_failed_files: false,
            has_unknown_files: false,
            evicted_dirs: BTreeMap::new(),
        })
    }

    /// Saves the file `out/PATH` of a part, whose content `fill` writes. A refused file does not stop the others;
    /// [`Self::refusal`] reports it.
    pub(super) fn save(
        &mut self,
        origin: &Origin,
        path: &str,
        is_executable: bool,
        fill: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<()> {
        check_path(path)?;
        if origin.hides(path) && !self.consent.save_hidden {
            self.record(origin, &format!("{}{path}", origin.shared_dir), Skip::Hidden);
            return Ok(fill(&mut io::sink())?);
        }
        let target = self.place(origin, path)?;
        if origin.is_repeated && !self.consent.overwrite && self.has_recent_content(&target).unwrap_or(false) {
            // The earlier delivery may have ended before its sync.
            self.unsynced.insert(target);
            return Ok(fill(&mut io::sink())?);
        }
        let mut skip = None;
        let written = self.root.replace_if(target.as_ref(), |file| {
            let content = write_result(file, &target, fill)?;
            if is_executable {
                make_executable(file)?;
            }
            // This comes last, because the user may edit the old file during a long download.
            skip = self.protected(&target)?.map(|existing| self.skip_for(&existing, content));
            Ok(skip.is_none())
        });
        written.with_context(|| format!("cannot write {}", self.path.join(&target).display()))?;
        self.unsynced.insert(target.clone());
        if let Some(skip) = skip {
            self.record(origin, &target, skip);
            // A later collision must not move the user's file.
            self.claims.entry(target).and_modify(|own| *own = None);
        }
        Ok(())
    }

    /// Waits until the saved files and their names are on disk. Only then may the node evict its own copies.
    pub(super) fn sync(&mut self) -> Result<()> {
        let files = Vec::from_iter(self.unsynced.iter().map(|name| self.path.join(name)));
        sync_group(&self.path, &files).with_context(|| format!("cannot sync {} to disk", self.path.display()))?;
        self.unsynced.clear();
        Ok(())
    }

    /// Returns whether the directory lacks a file of this part, so that the node must keep its result.
    pub(super) fn is_unsaved(&self, part: u32) -> bool {
        self.unsaved_parts.contains(&part)
    }

    /// Explains the refused files of the task with the short id `id`, if there are any.
    pub(super) fn refusal(&self, id: &str) -> Option<String> {
        let mut causes = Vec::new();
        let mut options = String::new();
        for (skip, option, is_given, cause) in [
            (Skip::Occupied, " --overwrite", self.consent.overwrite, "that would replace your own"),
            (Skip::Hidden, " --save-hidden", self.consent.save_hidden, "with a hidden name"),
        ] {
            let skipped = self.skipped.get(&skip);
            causes.extend(skipped.map(|it| format!("{} {cause} ({})", count(it.files, "file"), it.shown())));
            if is_given || skipped.is_some() {
                options.push_str(option);
            }
        }
        if causes.is_empty() {
            return None;
        }
        Some(format!(
            "did not save {}\nHosts choose these names. If you expect them, run `mesh30k task result {id} --out DIR` \
             with{options}",
            causes.join(", and ")
        ))
    }

    /// Records a part whose archive is gone. What an earlier delivery has saved of it is the only copy.
    pub(super) fn note_evicted(&mut self, origin: Origin) {
        self.has_unknown_files = true;
        if self.root.directory(origin.own_dir.as_ref()).is_ok() {
            self.evicted_dirs.entry(origin.shared_dir).or_default().push(origin.own_dir);
        }
    }

    /// Returns the directory with the incomplete files of stopped parts.
    pub(super) fn stopped_dir(&self) -> PathBuf {
        self.path.join(STOPPED_DIR)
    }

    /// Says where files are, if they are not where the user expects them.
    pub(super) fn messages(&self, has_succeeded: bool) -> Vec<String> {
        let mut messages = Vec::from_iter(self.collision.clone());
        if let Some(edited) = self.skipped.get(&Skip::Edited) {
            messages.push(format!(
                "warning: kept {} that changed after the task began ({}); add --overwrite to get the task's version",
                count(edited.files, "file"),
                edited.shown()
            ));
        }
        if self.has_failed_files {
            messages.push(format!("the files of failed parts are in {}", self.path.join(FAILED_DIR).display()));
        }
        if has_succeeded && self.claims.is_empty() && self.skipped.is_empty() && !self.has_unknown_files {
            messages.push(format!(
                "warning: no file was saved in {}; a program must write its files to out/, or to /out under WASI",
                self.path.display()
            ));
        }
        messages
    }

    /// Chooses the path of a file, and moves the files that collide with it.
    fn place(&mut self, origin: &Origin, path: &str) -> Result<String> {
        let shared = format!("{}{path}", origin.shared_dir);
        let own = format!("{}{path}", origin.own_dir);
        match origin.ending {
            Ending::Succeeded => {}
            Ending::Failed => {
                self.has_failed_files = true;
                return self.reserve(format!("{FAILED_DIR}/{own}"));
            }
            Ending::Stopped => return self.reserve(format!("{STOPPED_DIR}/{own}")),
        }
        let colliding = self.colliding(&shared);
        if colliding.is_empty() && !self.separated.contains(&shared) && !self.collides_with_evicted(origin, path) {
            self.claims.insert(shared.clone(), Some(own));
            return Ok(shared);
        }
        for from in colliding {
            let Some(to) = self.claims.get_mut(&from).and_then(Option::take) else { continue };
            let to = self.reserve(to)?;
            let moved = self.relocate(origin, &from, &to);
            moved.with_context(|| format!("cannot move {from} to {to} in {}", self.path.display()))?;
            self.unsynced.insert(to);
        }
        self.collision.get_or_insert_with(|| {
            let example = self.path.join(&own);
            format!("several parts wrote {shared}, so each has its own directory, as in {}", example.display())
        });
        self.claims.insert(shared, None);
        self.reserve(own)
    }

    /// Moves a saved file that collides with one of `origin`. An earlier or concurrent delivery, such as that of
    /// `--detach`, may have done so already, and the user may have edited that copy.
    fn relocate(&mut self, origin: &Origin, from: &str, to: &str) -> Result<()> {
        let moved = match self.protected(to)? {
            None => self.root.rename(from.as_ref(), to.as_ref()),
            Some(existing) => {
                let Some(saved) = ExistingFile::read(&self.root, from)? else { return Ok(()) };
                let skip = self.skip_for(&existing, saved.content);
                self.record(origin, to, skip);
                let is_redundant = skip == Skip::Identical || (skip == Skip::Edited && saved.is_unchanged_result);
                if is_redundant { self.root.remove(from.as_ref()) } else { Ok(()) }
            }
        };
        let is_moved = moved.as_ref().is_err_and(ConfinedError::is_not_found) && self.root.file(to.as_ref()).is_ok();
        if is_moved { Ok(()) } else { Ok(moved?) }
    }

    /// Returns whether the file at `path` is newer than the task, and is not empty as it can be after a power loss.
    fn has_recent_content(&self, path: &str) -> io::Result<bool> {
        let metadata = self.root.file(Path::new(path))?.metadata()?;
        Ok(metadata.len() > 0 && metadata.modified()? >= self.task_created)
    }

    /// Returns the file at `path`, if there is one that a result must not replace.
    fn protected(&self, path: &str) -> io::Result<Option<ExistingFile>> {
        if self.consent.overwrite {
            return Ok(None);
        }
        Ok(ExistingFile::read(&self.root, path)?.filter(|existing| !existing.is_unchanged_result))
    }

    /// The clocks choose only between a warning and an error. The protected file stays in any case.
    fn skip_for(&self, protected: &ExistingFile, result: blake3::Hash) -> Skip {
        if protected.content == result {
            Skip::Identical
        } else if protected.modified >= self.task_created {
            Skip::Edited
        } else {
            Skip::Occupied
        }
    }

    fn record(&mut self, origin: &Origin, path: &str, skip: Skip) {
        self.skipped.entry(skip).or_insert_with(|| Skipped { example: self.path.join(path), files: 0 }).files += 1;
        if skip != Skip::Identical {
            self.unsaved_parts.insert(origin.part);
        }
    }

    /// Returns whether the files on disk suggest that an evicted part wrote the same path.
    fn collides_with_evicted(&self, origin: &Origin, path: &str) -> bool {
        let exists_in = |dir: &String| self.root.entry(&Path::new(dir).join(path)).is_ok();
        let is_taken = self.has_unknown_files && origin.is_retried && exists_in(&origin.shared_dir);
        let mut siblings = self.evicted_dirs.get(&origin.shared_dir).into_iter().flatten();
        is_taken || siblings.any(exists_in)
    }

    /// Takes a path in a part's own directory. Fails if another file of the task is there.
    fn reserve(&mut self, path: String) -> Result<String> {
        if self.claims.get(&path).is_some_and(Option::is_some) || !self.separated.insert(path.clone()) {
            bail!("several parts wrote {}; fetch them one at a time with --part", self.path.join(path).display());
        }
        Ok(path)
    }

    /// Returns the claims that equal this path, lie below it, or are one of its parents.
    fn colliding(&self, path: &str) -> Vec<String> {
        let prefix = format!("{path}/");
        let later = self.claims.range(prefix.clone()..).map(|(claim, _)| claim.as_str());
        let below = later.take_while(|claim| claim.starts_with(&prefix));
        let above = prefix.match_indices('/').map(|(at, _)| &prefix[..at]);
        above.filter(|parent| self.claims.contains_key(*parent)).chain(below).map(str::to_owned).collect()
    }
}

/// Returns whether a directory is a Git repository or a home directory, where some files run without being asked for.
fn holds_startup_files(dir: &Path) -> bool {
    [".git", ".ssh", ".profile", ".bashrc", ".zshrc"].iter().any(|name| dir.join(name).exists())
}

/// Lets everyone execute the file who may read it, which respects the umask.
fn make_executable(file: &File) -> io::Result<()> {
    let mode = file.metadata()?.permissions().mode();
    file.set_permissions(Permissions::from_mode(mode | ((mode & 0o444) >> 2)))
}
