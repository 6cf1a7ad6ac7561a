//! Chooses the directory for each file of a task: that of `--out`, or the task's own,
//! which is outside the project, in `~/.local/share/mesh30k-results/ID`.
//!
//! | the job returns | `--out DIR` receives |
//! |---|---|
//! | [`Outputs::OutDir`] | everything |
//! | [`Outputs::Changes`] | the contents of `out/`, and of the job's own `DIR` |
//! | [`Outputs::Project`] | everything below the job's start directory, and its own `DIR/x` as `x` |
//!
//! The files from the job's `$HOME` and `/tmp` always go to the task's own directory.
//!
//! A file that would be written into a project is first staged in the task's own directory. It
//! moves into the project once the user has agreed.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder};
use std::io::{self, IsTerminal as _, Read};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use mesh30k_home::config::running::data_home;
use mesh30k_platform::files::project::ProjectCheck;
use mesh30k_text::CommandLine;
use mesh30k_types::blob::check_path;
use mesh30k_types::native::{OUT_DIR, Outputs};
use mesh30k_types::output::{OutputIndex, is_outside_work_dir, saved_path};

use super::archive::copy_exact;
use super::output_dir::{Consent, Names, Origin, OutputDir, Producer, Remedy, resolve_link};
use crate::confirm::is_confirmed;
use crate::output::note;

/// Parent of the tasks' own directories. It is beside the data directory and not inside it, because
/// the data directory holds keys and no job may be sent a file from there.
const RESULTS_DIR: &str = "mesh30k-results";
/// The file in a task's own directory that has the stdout of a detached task.
const STDOUT_FILE: &str = "job-stdout";

/// The directories that receive the files of one task.
pub(super) struct Destination {
    task: Producer,
    consent: Consent,
    outputs: Outputs,
    results_dir: PathBuf,
    /// The directory in which the task was submitted.
    work_dir: Option<PathBuf>,
    out: Option<Out>,
    /// The directories that exist so far.
    dirs: BTreeMap<Place, OutputDir>,
    /// The parts whose earlier runs leave the project when the user agrees to the new files.
    staged_parts: Vec<Origin>,
}

/// The directory of `--out`.
struct Out {
    path: PathBuf,
    /// The directory in the job whose contents go to `--out`, with a trailing slash, such as
    /// `out/`. Empty for the job's top directory.
    prefix: String,
    /// A second directory whose contents go to `--out`, but only under names that `prefix` does not
    /// use.
    second_prefix: Option<String>,
    projects: ProjectCheck,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
/// One of the directories that can receive a file.
enum Place {
    Out,
    /// The part of the task's own directory in which files wait for consent.
    Staging,
    Own,
}

impl Destination {
    /// `work_dir` is the directory in which the task was submitted, and `start_dir` its path in the
    /// job. Returns `None` if there is
    /// neither a `results_dir` nor an `out`.
    pub(crate) fn open(
        task: Producer,
        outputs: Outputs,
        results_dir: Option<PathBuf>,
        work_dir: Option<&Path>,
        start_dir: Option<&str>,
        out: Option<&Path>,
        consent: Consent,
    ) -> Result<Option<Self>> {
        let results_dir = results_dir.or_else(|| Some(out?.join(RESULTS_DIR)));
        let Some(results_dir) = results_dir else {
            return Ok(None);
        };

        let mut destination = Self {
            task,
            consent,
            outputs,
            results_dir,
            work_dir: work_dir.map(Path::to_owned),
            out: out
                .map(|path| Out::open(path, outputs, work_dir, start_dir))
                .transpose()?,
            dirs: BTreeMap::new(),
            staged_parts: Vec::new(),
        };
        if destination
            .out
            .as_ref()
            .is_some_and(|out| !out.projects.is_project())
        {
            destination.dir(Place::Out)?;
        }
        Ok(Some(destination))
    }

    /// Saves everything that `index` lists. `contents` is at the first byte of its first file.
    pub(crate) fn save(
        &mut self,
        origin: &Origin,
        index: &OutputIndex,
        contents: &mut impl Read,
    ) -> Result<()> {
        let prefix = self
            .out
            .as_ref()
            .map_or_else(String::new, |out| out.prefix.clone());
        let taken: BTreeSet<_> = index
            .paths()
            .filter_map(|path| path.strip_prefix(&prefix))
            .map(first_name)
            .collect();

        for (path, bytes) in &index.files {
            let (place, name) = self.route(origin, path, &taken);
            let is_executable = index.executables.contains(path);
            self.dir(place)?
                .save(origin, name, is_executable, |mut file| {
                    copy_exact(contents, *bytes, &mut file)
                })?;
        }

        for path in index
            .directories
            .iter()
            .filter(|path| prefix.strip_suffix('/') != Some(path.as_str()))
        {
            let (place, name) = self.route(origin, path, &taken);
            self.dir(place)?.defer_directory(origin, name);
        }

        for (path, text) in &index.links {
            let (place, name) = self.route(origin, path, &taken);
            let target = resolve_link(&index.links, path);
            let target = target
                .as_deref()
                .map(|target| self.route(origin, target, &taken));
            let target = target.filter(|(other, _)| *other == place);
            self.dir(place)?
                .defer_link(origin, name, text, target.map(|(_, target)| target));
        }
        Ok(())
    }

    /// Removes what earlier runs of a sweep's row have left, after its new files are saved.
    pub(super) fn retire_earlier_runs(&mut self, origin: &Origin) -> Result<()> {
        if self
            .out
            .as_ref()
            .is_some_and(|out| out.projects.is_project())
        {
            self.staged_parts.push(origin.clone());
        }
        self.dirs
            .values_mut()
            .try_for_each(|dir| dir.retire_earlier_runs(origin))
    }

    /// Saves the next `bytes` of `contents` as a part's stdout.
    pub(super) fn save_stdout(
        &mut self,
        origin: &Origin,
        bytes: u64,
        contents: &mut impl Read,
    ) -> Result<()> {
        self.dir(Place::Own)?
            .save(origin, STDOUT_FILE, false, |mut file| {
                copy_exact(contents, bytes, &mut file)
            })
    }

    /// Returns the directory that receives the job's file `path`, and the file's path in that
    /// directory. `taken` has the top-level names below [`Out::prefix`].
    fn route<'a>(
        &mut self,
        origin: &Origin,
        path: &'a str,
        taken: &BTreeSet<&str>,
    ) -> (Place, &'a str) {
        let Some(out) = self.out.as_mut().filter(|_| !is_outside_work_dir(path)) else {
            return (Place::Own, saved_path(path));
        };
        let second = out
            .second_prefix
            .as_ref()
            .and_then(|prefix| path.strip_prefix(prefix));
        match path
            .strip_prefix(&out.prefix)
            .or(second.filter(|name| !taken.contains(first_name(name))))
        {
            Some(name) if out.projects.enters_project(&origin.usual_path(name)) => {
                (Place::Staging, name)
            }
            Some(name) => (Place::Out, name),
            None => (Place::Own, path),
        }
    }

    fn path(&self, place: Place) -> PathBuf {
        let own = self.results_dir.join(&self.task.id);
        match (place, &self.out) {
            (Place::Out, Some(out)) => out.path.clone(),
            (Place::Staging, Some(out)) if !out.prefix.is_empty() => {
                own.join(out.prefix.trim_end_matches('/'))
            }
            _ => own,
        }
    }

    fn dir(&mut self, place: Place) -> Result<&mut OutputDir> {
        let dir = match self.dirs.remove(&place) {
            Some(dir) => dir,
            None => self.create(place)?,
        };
        Ok(self.dirs.entry(place).or_insert(dir))
    }

    fn create(&self, place: Place) -> Result<OutputDir> {
        if place != Place::Out {
            let created = DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&self.results_dir);
            created.with_context(|| format!("cannot create {}", self.results_dir.display()))?;
        }

        let names = if place == Place::Own && !self.are_results_in_project()? {
            Names::OutsideProjects
        } else {
            Names::Data
        };
        let mut task = self.task.clone();
        if place != Place::Out {
            task.remedy = Remedy::Fetch;
        }
        OutputDir::open(&self.path(place), task, self.consent.names(names))
    }

    /// Returns whether the user's tools find the task's own directory, as they do if the task was
    /// submitted in the home directory.
    fn are_results_in_project(&self) -> Result<bool> {
        let results_dir = fs::canonicalize(&self.results_dir)?;
        let out = self.out.as_ref().map(|out| &out.path);
        let mut dirs = self.work_dir.iter().chain(out).flat_map(fs::canonicalize);
        Ok(dirs.any(|dir| results_dir.starts_with(dir)))
    }

    /// Records a part whose archive is gone, in each directory that may hold its files.
    pub(super) fn note_evicted(&mut self, origin: &Origin) -> Result<()> {
        let first = self.out.as_ref().map(|out| {
            if out.projects.is_project() {
                Place::Staging
            } else {
                Place::Out
            }
        });
        for place in first.into_iter().chain([Place::Own]) {
            if self.path(place).is_dir() {
                self.dir(place)?.note_evicted(origin.clone());
            }
        }
        Ok(())
    }

    /// Returns the directories that exist so far.
    pub(super) fn dirs(&self) -> impl Iterator<Item = &OutputDir> {
        self.dirs.values()
    }

    /// Returns the directory that gets the task's record: that of `--out`, unless it is a project
    /// that has taken no result, or else the task's own.
    pub(super) fn record_dir(&mut self) -> Option<&mut OutputDir> {
        let is_project = self.out.as_ref().is_some_and(|it| it.projects.is_project());
        let mut dirs = self.dirs.iter_mut();
        let (_, dir) =
            dirs.find(|(place, dir)| **place != Place::Out || !is_project || dir.has_saved())?;
        Some(dir)
    }

    /// Returns whether any file had to wait for the user's consent.
    pub(super) fn has_staged(&self) -> bool {
        self.dirs.contains_key(&Place::Staging)
    }

    /// Waits until the saved files are on disk.
    pub(crate) fn sync(&mut self) -> Result<()> {
        self.dirs.values_mut().try_for_each(OutputDir::sync)
    }

    /// Creates the links and empty directories, after the last file.
    pub(crate) fn complete(&mut self) {
        for dir in self.dirs.values_mut() {
            dir.create_deferred();
        }
    }

    /// Lists the files that wait for a project, and moves them there if the user agrees.
    pub(super) fn update_project(&mut self) -> Result<()> {
        let Some(mut staged) = self.dirs.remove(&Place::Staging) else {
            return Ok(());
        };
        let applied = self.apply(&mut staged);
        self.dirs.insert(Place::Staging, staged);
        applied
    }

    fn apply(&mut self, staged: &mut OutputDir) -> Result<()> {
        let path = self.path(Place::Out);
        let changes = self.dir(Place::Out)?.preview(staged)?;
        if !changes.is_empty() {
            let id = &self.task.id;
            let shown = path.display();
            note(format_args!(
                "task {id} has these changes for {shown}:\n{}",
                changes.join("\n")
            ));

            let can_ask = io::stdin().is_terminal() && io::stderr().is_terminal();
            let question = "Its hosts have chosen these names and contents. Apply them?";
            if !(self.consent.overwrite || (can_ask && is_confirmed(question)?)) {
                let keep_names = if self.consent.keep_names {
                    " --keep-names"
                } else {
                    ""
                };
                let fetch = CommandLine::new("mesh30k task result")
                    .arg(id)
                    .words("--out")
                    .path(&path);
                bail!(
                    "did not write into the project {shown}, because hosts choose these names; to \
                     agree, run `{fetch}{keep_names} --overwrite`"
                );
            }
        }

        let origins = std::mem::take(&mut self.staged_parts);
        let project = self.dir(Place::Out)?;
        project.take_results(staged)?;
        origins
            .iter()
            .try_for_each(|origin| project.retire_earlier_runs(origin))
    }

    /// Names the results of other runs in the directory of `--out`, if there are any.
    pub(super) fn leftovers(&self) -> Option<String> {
        let is_project = self.out.as_ref()?.projects.is_project();
        self.dirs.get(&Place::Out)?.leftovers(is_project)
    }

    /// Names the saved files, except those that the program has written to `out/` for `--out`.
    pub(super) fn summaries(&self) -> impl Iterator<Item = String> {
        self.dirs
            .iter()
            .filter(|(place, _)| **place != Place::Out || self.outputs == Outputs::Project)
            .filter_map(|(_, dir)| dir.summary())
    }

    /// Says where the files are, if they are not where the user expects them.
    pub(crate) fn messages(&self, has_succeeded: bool) -> Vec<String> {
        let mut messages = Vec::from_iter(self.dirs().flat_map(OutputDir::messages));
        messages.extend(self.leftovers());

        let is_out_unused = self
            .dirs
            .iter()
            .all(|(place, dir)| *place == Place::Own || dir.is_unused());
        if has_succeeded
            && is_out_unused
            && let Some(out) = &self.out
        {
            let cause = match self.outputs {
                Outputs::Project => "the job has created or changed none in the project",
                Outputs::Changes => "without --project, it receives only the files in out/",
                Outputs::OutDir => "a program must write its files to out/, or to /out under WASI",
            };
            messages.push(format!(
                "warning: no file was saved in {}; {cause}",
                out.path.display()
            ));
        }
        messages
    }
}

impl Out {
    fn open(
        path: &Path,
        outputs: Outputs,
        work_dir: Option<&Path>,
        start_dir: Option<&str>,
    ) -> Result<Self> {
        OutputDir::prepare(path)?;
        let canonical = fs::canonicalize(path)?;

        // If `--out` is a symbolic link, the job knows it by the link's name. So try that name
        // before the resolved one.
        let names = [
            std::path::absolute(path)?.components().collect(),
            canonical.clone(),
        ];
        let depth = start_dir.map_or(0, |dir| dir.split('/').count());
        let top = work_dir.and_then(|dir| dir.ancestors().nth(depth));
        let mut inner = names
            .iter()
            .filter_map(|name| name.strip_prefix(top?).ok()?.to_str());
        let in_job = inner
            .find(|name| check_path(name).is_ok())
            .map(|name| format!("{name}/"));

        let (prefix, second_prefix) = match outputs {
            Outputs::OutDir => (String::new(), None),
            Outputs::Changes => (format!("{OUT_DIR}/"), in_job),
            Outputs::Project if top == Some(&canonical) => (String::new(), None),
            Outputs::Project => {
                let start = start_dir.map(|dir| format!("{dir}/")).unwrap_or_default();
                (in_job.unwrap_or_else(|| start.clone()), Some(start))
            }
        };
        Ok(Self {
            path: path.to_owned(),
            prefix,
            second_prefix,
            projects: ProjectCheck::new(&canonical, work_dir),
        })
    }
}

/// Returns the directory that holds the tasks' own directories, unless the user has no home.
pub(crate) fn results_dir() -> Option<PathBuf> {
    Some(data_home().ok()?.with_file_name(RESULTS_DIR))
}

fn first_name(path: &str) -> &str {
    path.split_once('/').map_or(path, |(first, _)| first)
}
