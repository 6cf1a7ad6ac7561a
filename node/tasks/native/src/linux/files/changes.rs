//! Finds what a part has created, changed or deleted.
//!
//! The [`Workspace`] knows from change times which inputs the part may have touched. Only their
//! directories are listed, and only their contents are compared.
//!
//! The job's `$HOME` and `/tmp` start empty, so all files there are changes, except for caches:
//! `~/.cache`, and every directory with a [`CACHEDIR.TAG`](https://bford.info/cachedir/).

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use mesh30k_platform::files::confined::{ConfinedError, Entry};
use mesh30k_types::blob::{BlobRef, check_path};
use mesh30k_types::failure::Failure;
use mesh30k_types::live_files::{FileAnswer, FileChunk, FileListBuilder, FileQuery};
use mesh30k_types::native::{OUT_DIR, Outputs};
use mesh30k_types::output::{HOME_DIR, Omission, TMP_DIR, is_outside_work_dir, is_setting};

use super::job_files::JobFiles;
use super::workspace::{Input, Workspace, modified_time};

/// Directories that tools fill again when they are missing.
const CACHE_DIRS: [&str; 4] = ["__pycache__", ".mypy_cache", ".pytest_cache", ".ruff_cache"];
const CACHE_TAG: &str = "CACHEDIR.TAG";

/// What has happened at one path of the [`JobFiles`].
pub(crate) enum Change {
    File(File),
    /// A symbolic link, with its target.
    Link(PathBuf),
    EmptyDirectory,
    Omitted(Omission),
    /// Whether this file or directory has changed is unknown.
    Unreadable(io::Error),
}

type Report<'a> = dyn FnMut(&str, Change) -> io::Result<()> + 'a;

/// One walk over the [`JobFiles`].
pub(crate) struct Search<'a> {
    pub(crate) workspace: &'a Workspace,
    pub(crate) outputs: Outputs,
    /// The result of [`Workspace::touched_inputs`]. The walk removes those that it finds.
    pub(crate) touched: BTreeMap<&'a str, Input>,
    /// True if a process of the job may be alive. Files can then vanish, and it is not safe to
    /// change their permissions.
    pub(super) is_running: bool,
    /// The walk visits only this path, what is below it, and the directories that lead to it.
    pub(crate) below: &'a Path,
}

impl<'a> Search<'a> {
    pub(crate) fn of_running(workspace: &'a Workspace, outputs: Outputs, below: &'a Path) -> Self {
        let mut touched = workspace.touched_inputs();
        touched.retain(|path, _| overlaps(path.as_ref(), below));

        Self {
            workspace,
            outputs,
            touched,
            is_running: true,
            below,
        }
    }

    /// Reports each change with its path. Those below `out/` come first, so that they have priority
    /// if the archive fills up.
    pub(crate) fn run(mut self, work: &JobFiles, report: &mut Report<'_>) -> io::Result<()> {
        if !self.touched.is_empty() {
            self.touched.remove("");
            self.walk(work, "", report)?;
        }
        for top in [HOME_DIR, TMP_DIR] {
            if overlaps(top.as_ref(), self.below) && self.workspace.is_touched(top) {
                self.walk(work, top, report)?;
            }
        }

        for (path, input) in self.touched {
            if matches!(input, Input::File { .. } | Input::Symlink(_)) {
                report(path, Change::Omitted(Omission::Deleted))?;
            }
        }
        Ok(())
    }

    fn walk(&mut self, work: &JobFiles, top: &str, report: &mut Report<'_>) -> io::Result<()> {
        // Queue paths, not open directories, which could use up the file descriptors.
        let mut pending = vec![top.to_owned()];
        if !self.is_running {
            work.force_entry(top.as_ref())?;
        }
        while let Some(parent) = pending.pop() {
            self.list(work, &parent, &mut pending, report)?;
        }
        Ok(())
    }

    fn list(
        &mut self,
        work: &JobFiles,
        parent: &str,
        pending: &mut Vec<String>,
        report: &mut Report<'_>,
    ) -> io::Result<()> {
        let dir = match work.directory(parent.as_ref()) {
            Err(error) if error.is_not_found() => return Ok(()),
            Err(error) => return report(parent, Change::Unreadable(error.into())),
            Ok(dir) => dir,
        };
        let mut names = match dir.names().and_then(Iterator::collect::<Result<Vec<_>, _>>) {
            Ok(names) => names,
            Err(error) => return report(parent, Change::Unreadable(error.into())),
        };
        let is_outside = is_outside_work_dir(parent);
        if is_outside && names.iter().any(|name| name == CACHE_TAG) {
            return Ok(());
        }
        if names.is_empty() && !is_outside && !self.workspace.has_input(parent) {
            report(parent, Change::EmptyDirectory)?;
        }

        names.sort_by_key(|name| name != OUT_DIR);
        let skips_caches =
            self.outputs == Outputs::Project || !Path::new(parent).starts_with(OUT_DIR);
        for name in names {
            let joined = Path::new(parent).join(&name);
            if !overlaps(&joined, self.below) {
                continue;
            }

            let Some(path) = joined.to_str().filter(|path| check_path(path).is_ok()) else {
                report(
                    &joined.to_string_lossy(),
                    Change::Omitted(Omission::InvalidName),
                )?;
                continue;
            };

            if !is_outside && is_outside_work_dir(path) {
                report(path, Change::Omitted(Omission::InvalidName))?;
                continue;
            }

            let input = self.touched.remove(path);
            let is_skipped = match input {
                Some(_) => false,
                None if is_outside => self.is_skipped_outside(work, path),
                None if self.workspace.has_input(path) => !self.has_touched_below(path),
                None => skips_caches && CACHE_DIRS.iter().any(|cache| name == *cache),
            };
            if is_skipped {
                continue;
            }

            let entry = if self.is_running {
                dir.entry(name.as_ref())
            } else {
                dir.force_entry(name.as_ref())
            };
            match entry {
                Ok(Entry::Directory(_)) if path == OUT_DIR => self.walk(work, path, report)?,
                Ok(Entry::Directory(_)) => pending.push(path.to_owned()),
                Ok(Entry::File(file)) if equals_input(&file, input.as_ref())? => {}
                Ok(Entry::File(file)) => report(path, Change::File(file))?,
                Err(ConfinedError::Symlink(_)) => match dir.read_link(name.as_ref()) {
                    Ok(target) if input == Some(Input::Symlink(target.clone())) => {}
                    Ok(target) => report(path, Change::Link(target))?,
                    Err(error) => report(path, Change::Unreadable(error.into()))?,
                },
                Err(ConfinedError::Special(_)) => report(path, Change::Omitted(Omission::Special))?,
                Err(error) if error.is_not_found() => {}
                Err(error) => report(path, Change::Unreadable(error.into()))?,
            }
        }
        Ok(())
    }

    /// Returns whether this path in `$HOME` or `/tmp` is a cache, or a link or a mount point that
    /// the host has put there.
    fn is_skipped_outside(&self, work: &JobFiles, path: &str) -> bool {
        let is_cache = path.strip_prefix(HOME_DIR) == Some("/.cache")
            || CACHE_DIRS.iter().any(|dir| Path::new(path).ends_with(dir));
        let is_unwanted = self.outputs == Outputs::OutDir && is_setting(path);
        let is_hosts = self.workspace.has_input(path) && work.directory(path.as_ref()).is_err();
        is_cache || is_unwanted || is_hosts
    }

    fn has_touched_below(&self, dir: &str) -> bool {
        let prefix = format!("{dir}/");
        let touched: &BTreeMap<&str, Input> = &self.touched;
        touched
            .range(prefix.as_str()..)
            .next()
            .is_some_and(|(path, _)| path.starts_with(&prefix))
    }
}

fn overlaps(path: &Path, other: &Path) -> bool {
    path.starts_with(other) || other.starts_with(path)
}

/// Answers a query about the files of a running part. Only files that the part has written can be
/// read, because an unchanged input may be a secret of the submitter, and a dashboard login can
/// query too.
pub(crate) fn answer(
    workspace: &Workspace,
    outputs: Outputs,
    query: &FileQuery,
) -> Result<FileAnswer, Failure> {
    let work = workspace.open()?;
    match query {
        FileQuery::List { below } => {
            let mut list = FileListBuilder::default();
            Search::of_running(workspace, outputs, below.as_ref()).run(
                &work,
                &mut |path, change| {
                    match change {
                        Change::File(_) if below.is_empty() && is_setting(path) => {}
                        Change::File(file) if Path::new(path).starts_with(below) => {
                            list.add(path, file.metadata()?.len());
                        }
                        Change::Unreadable(error) => return Err(error),
                        _ => {}
                    }
                    Ok(())
                },
            )?;
            Ok(FileAnswer::List(list.build()))
        }
        FileQuery::Read { path, offset } => {
            let mut matching_file = None;
            Search::of_running(workspace, outputs, path.as_ref()).run(
                &work,
                &mut |name, change| {
                    match change {
                        Change::File(file) if name == path => matching_file = Some(file),
                        Change::Unreadable(error) => return Err(error),
                        _ => {}
                    }
                    Ok(())
                },
            )?;

            let file = matching_file.ok_or_else(|| {
                Failure::declined(format!("the job has not written a file {path:.200}"))
            })?;
            Ok(FileAnswer::Read(FileChunk::read(&file, *offset)?))
        }
    }
}

fn equals_input(file: &File, input: Option<&Input>) -> io::Result<bool> {
    let Some(&Input::File {
        content: BlobRef { hash, size },
        is_executable,
        modified,
    }) = input
    else {
        return Ok(false);
    };
    // A file that the part has rewritten is a result, even if its content is unchanged.
    if modified != Some(modified_time(&rustix::fs::fstat(file)?)) {
        return Ok(false);
    }
    let metadata = file.metadata()?;
    if metadata.len() != size || (metadata.mode() & libc::S_IXUSR != 0) != is_executable {
        return Ok(false);
    }
    Ok(blake3::Hasher::new().update_reader(file)?.finalize() == hash.0)
}
