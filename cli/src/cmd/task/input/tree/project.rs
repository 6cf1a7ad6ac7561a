//! `--project`: lists the files that git tracks or would add.

use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use mesh30k_client::blobs::{Directory, LocalEntry, LocalTree, Selection};
use mesh30k_types::blob::check_path;

use super::git::IgnoreRules;
use super::omissions::{self, Omissions, Reason};
use crate::output::note;

/// Maximum number of ignored directories that the job gets as empty ones.
const EMPTY_DIRS_MAX: usize = 1_000;
/// Maximum number of entries that are read in each of them.
const ENTRIES_READ_MAX: usize = 200;

/// Returns the top of the repository that contains the canonical directory `root`, or else `root`.
pub(in crate::cmd::task) fn repository_top(root: &Path) -> PathBuf {
    IgnoreRules::new(root).top().to_owned()
}

/// Returns what `--project` would send from the canonical directory `root`, and what it would omit.
pub(in crate::cmd::task) fn project_files(root: &Path) -> Result<(LocalTree, Omissions)> {
    let selection = Selection {
        is_exact: true,
        ..Selection::default()
    };
    list(root, &selection)
}

pub(super) fn note_partial_repository(root: &Path) {
    let top = repository_top(root);
    if let Some(inner) = root.strip_prefix(&top).ok().filter(|_| root != top) {
        note(format_args!(
            "warning: only {inner:?} is sent, so paths that start with ../ do not exist in the \
             job; to send the whole repository, run in {top:?} with `-- env -C {inner:?} COMMAND`"
        ));
    }
}

/// Lists the project in the canonical directory `root`. The omitted paths are relative to it.
pub(super) fn list(root: &Path, selection: &Selection) -> Result<(LocalTree, Omissions)> {
    let mut rules = IgnoreRules::new(root);
    let relative = |path: &Path| path.strip_prefix(root).unwrap_or(path).to_owned();
    let mut omitted = Omissions::new();
    let mut ignored_dirs = Vec::new();

    // A script may read or extend its earlier results, so the directory of `--out` is sent like any
    // other.
    let selection = Selection {
        excluded: Vec::new(),
        skips_unsupported: true,
        ..selection.clone()
    };

    let Directory {
        mut entries,
        unsupported,
        ..
    } = Directory::read_filtered(root, &selection, &mut |entry| {
        let is_ignored = rules.ignores(entry.location, entry.is_dir);
        match omissions::reason(entry) {
            // The job gets its own environments, but nothing replaces the repository.
            Some(Reason::Tool) if relative(entry.path) == Path::new(".git") => {
                omitted.insert(".git".into(), Reason::Tool);
            }
            Some(Reason::Cache | Reason::Tool) => {}
            Some(reason) => drop(omitted.insert(relative(entry.path), reason)),
            None if !is_ignored => return true,
            // An editable installation leaves this.
            None if entry
                .path
                .extension()
                .is_some_and(|extension| extension == "egg-info") => {}
            None if entry.is_dir => ignored_dirs.push(relative(entry.path)),
            None => drop(omitted.insert(relative(entry.path), Reason::Ignored)),
        }
        false
    })?;

    omitted.extend(
        unsupported
            .into_iter()
            .map(|(path, problem)| (relative(&path), Reason::Unsupported(problem))),
    );
    ignored_dirs.sort_by_key(|dir| dir.iter().count());
    add_empty_dirs(root, &ignored_dirs, &mut entries, &mut omitted);
    Ok((entries, omitted))
}

/// Adds ignored directories and their subdirectories without any files, so that a script can write
/// there.
///
/// The search is breadth-first and bounded. A directory counts as omitted unless it has turned out
/// to hold no file.
fn add_empty_dirs(
    root: &Path,
    ignored: &[PathBuf],
    entries: &mut LocalTree,
    omitted: &mut Omissions,
) {
    let mut pending: VecDeque<_> = ignored.iter().map(|top| (top, top.clone())).collect();
    for _ in 0..EMPTY_DIRS_MAX {
        let Some((top, dir)) = pending.pop_front() else {
            break;
        };

        let mut is_complete = false;
        if let Some(name) = dir.to_str().filter(|name| check_path(name).is_ok())
            && let Ok(mut children) = fs::read_dir(root.join(&dir))
        {
            entries.insert(name.to_owned(), LocalEntry::Directory { modified_ns: None });
            let mut has_files = false;
            for child in children.by_ref().take(ENTRIES_READ_MAX) {
                match child {
                    Ok(child) if child.file_type().is_ok_and(|kind| kind.is_dir()) => {
                        pending.push_back((top, dir.join(child.file_name())));
                    }
                    _ => has_files = true,
                }
            }
            is_complete = !has_files && children.next().is_none();
        }
        if !is_complete {
            omitted.insert(top.clone(), Reason::Ignored);
        }
    }

    omitted.extend(
        pending
            .into_iter()
            .map(|(top, _)| (top.clone(), Reason::Ignored)),
    );
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Runs `script` in a new directory, and lists its subdirectory `dir`. Returns the sent and the
    /// omitted paths.
    fn listed(script: &str, dir: &str) -> [String; 2] {
        let top = tempfile::tempdir().unwrap();
        assert!(
            Command::new("sh")
                .args(["-ec", script])
                .current_dir(&top)
                .status()
                .unwrap()
                .success()
        );
        let selection = Selection {
            is_exact: true,
            ..Selection::default()
        };
        let (entries, omitted) =
            list(&top.path().join(dir).canonicalize().unwrap(), &selection).unwrap();
        let omitted: Vec<_> = omitted
            .keys()
            .map(|path| path.display().to_string())
            .collect();
        [
            entries.into_keys().collect::<Vec<_>>().join(" "),
            omitted.join(" "),
        ]
    }

    #[test]
    fn tracked_files_travel_even_if_they_are_ignored() {
        let script = r"git init -q; git init -q lib; mkdir data; printf 'data/\n*.o\n!keep.o' >.gitignore
            echo notes >.git/info/exclude; touch a.o keep.o notes data/big data/keep.o data/small lib/b.o .env
            git add -f data/small .env";
        let expected = [
            ".gitignore data data/small keep.o lib lib/b.o",
            ".env .git a.o data/big data/keep.o notes",
        ];
        assert_eq!(listed(script, "."), expected);
    }

    #[test]
    fn ignored_directories_arrive_empty_without_a_repository() {
        let script = r"mkdir -p results/plots data py __pycache__; printf 'results\ndata' >.gitignore
            touch data/big py/pyvenv.cfg; mkfifo pipe; ln -s /etc outer";
        assert_eq!(
            listed(script, "."),
            [".gitignore data results results/plots", "data outer pipe"]
        );
    }

    #[test]
    fn enclosing_repository_applies_unless_it_ignores_the_project() {
        let script = |pattern| {
            format!("git init -q; echo '{pattern}' >.gitignore; mkdir sub; touch sub/a.c sub/a.o")
        };
        assert_eq!(listed(&script("*.o"), "sub"), ["a.c", "a.o"]);
        assert_eq!(listed(&script("*"), "sub"), ["a.c a.o", ""]);
    }
}
