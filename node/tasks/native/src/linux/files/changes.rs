//! Finds what a part has created, changed or deleted.
//!
//! The [`Workspace`] knows from change times which inputs the part may have touched. Only their
//! directories are listed, and only their contents are compared.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use mesh30k_platform::files::confined::{ConfinedDir, ConfinedError, Entry};
use mesh30k_types::blob::{BlobRef, check_path};
use mesh30k_types::failure::Failure;
use mesh30k_types::live_files::{FileAnswer, FileChunk, FileListBuilder, FileQuery};
use mesh30k_types::native::{OUT_DIR, Outputs};
use mesh30k_types::output::Omission;

use super::workspace::{Input, Workspace, modified_time};
use crate::part_dir::TEMP;

/// Directories that tools fill again when they are missing.
const CACHE_DIRS: [&str; 4] = ["__pycache__", ".mypy_cache", ".pytest_cache", ".ruff_cache"];
/// The prefixes of what common tools leave in `$HOME` and `$TMPDIR`.
const SCRATCH_PREFIXES: &str = ".cache .conda .config .ipython .java .keras .mamba .npm .nv .tmp \
    .triton .wget-hsts Rtmp __pycache__ hsperfdata_ joblib_ matplotlib- node-compile-cache ompi. \
    pymp- pytest-of- tmp torchinductor_ uv-";
/// Maximum number of entries of `$HOME` and `$TMPDIR` that are examined.
const TEMPORARY_ENTRIES_MAX: usize = 10_000;

/// What has happened at one path of the working directory.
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

/// One walk over the working directory.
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
    pub(crate) fn run(mut self, work: &ConfinedDir, report: &mut Report<'_>) -> io::Result<()> {
        self.touched.remove("");
        self.walk(work, "", report)?;
        for (path, input) in self.touched {
            if matches!(input, Input::File { .. } | Input::Symlink(_)) {
                report(path, Change::Omitted(Omission::Deleted))?;
            }
        }
        Ok(())
    }

    fn walk(&mut self, work: &ConfinedDir, top: &str, report: &mut Report<'_>) -> io::Result<()> {
        // Queue paths, not open directories, which could use up the file descriptors.
        let mut pending = vec![top.to_owned()];
        while let Some(parent) = pending.pop() {
            self.list(work, &parent, &mut pending, report)?;
        }
        Ok(())
    }

    fn list(
        &mut self,
        work: &ConfinedDir,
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
        if names.is_empty() && !self.workspace.has_input(parent) {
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

            let input = self.touched.remove(path);
            let is_skipped = match input {
                Some(_) => false,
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

/// Returns the files that the part has left in `$HOME` and `$TMPDIR`, without caches and unreadable
/// directories.
pub(super) fn temporary_files(workspace: &Workspace) -> Vec<String> {
    let mut files = Vec::new();
    let mut pending = Vec::from_iter(workspace.is_touched(TEMP.as_ref()).then(PathBuf::new));
    let mut entries_left = TEMPORARY_ENTRIES_MAX;
    while let Some(parent) = pending.pop() {
        let Ok(children) = fs::read_dir(workspace.dir.temp().join(&parent)) else {
            continue;
        };

        for child in children.flatten().take(entries_left) {
            entries_left -= 1;
            let path = parent.join(child.file_name());
            let name = path.to_string_lossy().into_owned();
            match child.file_type() {
                _ if is_scratch(&path) => {}
                Ok(kind) if kind.is_dir() => pending.push(path),
                // An empty file is a lock or a mount point.
                Ok(kind) if kind.is_file() && child.metadata().is_ok_and(|file| file.len() > 0) => {
                    files.push(name)
                }
                _ => {}
            }
        }
    }
    files
}

/// Returns whether a tool has left this path as scratch data. `~/tmp` is the user's own directory,
/// although it starts like the names of `mktemp`.
fn is_scratch(path: &Path) -> bool {
    let name = path.strip_prefix("tmp").unwrap_or(path).to_string_lossy();
    SCRATCH_PREFIXES
        .split(' ')
        .any(|prefix| name.starts_with(prefix))
}
