//! What git tracks, and what it ignores.
//!
//! The `ignore` crate evaluates the patterns, so they also apply outside a repository. Only git can
//! tell which files are tracked. If it fails, none is.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use ignore::gitignore::{Gitignore, GitignoreBuilder};
use mesh30k_platform::files::project::{git_paths, is_repository, tracked_files};

use super::kinds;

/// Returns the top of the repository that contains the canonical directory `dir`, or else `dir`. A
/// repository of dotfiles, which has the whole home directory, is not the project of a directory in it.
pub fn repository_top(dir: &Path) -> PathBuf {
    let top = dir.ancestors().find(|dir| is_repository(dir));
    top.filter(|top| !kinds::contains_home(top))
        .unwrap_or(dir)
        .to_owned()
}

/// Returns those of the canonical `files` that the ignore rules of the project in `top` match.
pub fn ignored_files<'a>(top: &Path, files: impl Iterator<Item = &'a Path>) -> BTreeSet<PathBuf> {
    let mut git = Git::new(top);
    let ignored = files.filter(|file| git.ignores(file, false));
    ignored.map(Path::to_owned).collect()
}

/// The tracked files and the ignore rules of a project, and of the repositories inside it.
///
/// All paths are canonical, so the keys are their bytes, which compare much faster than components.
pub(super) struct Git {
    /// The top of the repository, or else the project's directory.
    top: PathBuf,
    directories: BTreeMap<OsString, Patterns>,
    /// The tracked files, and the directories above them.
    tracked: BTreeSet<OsString>,
    /// The directories whose tracked files are known, if they are repositories.
    searched: BTreeSet<OsString>,
}

/// What one directory adds to the rules.
struct Patterns {
    /// In the order of their precedence.
    files: Vec<Gitignore>,
    /// The rules of a repository do not apply inside its submodules.
    is_top: bool,
    /// No pattern can include a file again if its directory is excluded.
    is_excluded: bool,
}

impl Git {
    pub(super) fn new(project: &Path) -> Self {
        let top = project.ancestors().find(|dir| is_repository(dir));
        Self {
            top: top.unwrap_or(project).to_owned(),
            directories: BTreeMap::new(),
            tracked: BTreeSet::new(),
            searched: BTreeSet::new(),
        }
    }

    /// Returns whether git tracks `path`, or a file below it.
    pub(super) fn tracks(&mut self, path: &Path) -> bool {
        for dir in path.ancestors().skip(1) {
            if self.searched.contains(dir.as_os_str()) || !dir.starts_with(&self.top) {
                break;
            }
            self.searched.insert(dir.into());
            if is_repository(dir) {
                self.add_tracked(dir);
            }
        }
        self.tracked.contains(path.as_os_str())
    }

    fn add_tracked(&mut self, repository: &Path) {
        for file in tracked_files(repository).unwrap_or_default() {
            for path in file.ancestors() {
                if !self.tracked.insert(path.into()) {
                    break;
                }
            }
        }
    }

    /// Returns whether an untracked directory has a file that is neither ignored nor a cache.
    pub(super) fn would_add_below(&mut self, top: &Path) -> bool {
        let mut pending = vec![top.to_owned()];
        while let Some(dir) = pending.pop() {
            for child in fs::read_dir(dir).into_iter().flatten().flatten() {
                let path = child.path();
                let is_dir = child.file_type().is_ok_and(|kind| kind.is_dir());
                if kinds::local_state(&path, is_dir).is_some() || self.ignores(&path, is_dir) {
                    continue;
                }
                if !is_dir {
                    return true;
                }
                pending.push(path);
            }
        }
        false
    }

    /// Returns whether the ignore rules match `path`, or one of its parents.
    pub(super) fn ignores(&mut self, path: &Path, is_dir: bool) -> bool {
        let Some(parent) = path.parent().filter(|parent| parent.starts_with(&self.top)) else {
            return false;
        };
        if !self.directories.contains_key(parent.as_os_str()) {
            self.load(parent);
        }
        for patterns in parent
            .ancestors()
            .filter_map(|dir| self.directories.get(dir.as_os_str()))
        {
            if patterns.is_excluded {
                return true;
            }
            let mut matches = patterns.files.iter().map(|file| file.matched(path, is_dir));
            if let Some(first) = matches.find(|found| !found.is_none()) {
                return first.is_ignore();
            }
            if patterns.is_top {
                break;
            }
        }
        false
    }

    /// Reads the patterns of `dir` and its parents. As in git, an unreadable file or an invalid
    /// pattern has no effect.
    fn load(&mut self, dir: &Path) {
        let mut paths = vec![dir.join(".gitignore")];
        let is_top = is_repository(dir);
        if is_top {
            let excluded = git_paths(dir, &["rev-parse", "--git-path", "info/exclude"], b'\n');
            paths.extend(excluded.unwrap_or_default());
            let configured = git_paths(dir, &["config", "--path", "core.excludesFile"], b'\n')
                .and_then(|mut found| found.pop());
            paths.extend(configured.or_else(ignore::gitignore::gitconfig_excludes_path));
        }

        let files = paths
            .iter()
            .filter(|path| path.is_file())
            .filter_map(|path| {
                let mut builder = GitignoreBuilder::new(dir);
                drop(builder.add(path));
                builder.build().ok()
            })
            .collect();

        let is_excluded = !is_top && self.ignores(dir, true);
        self.directories.insert(
            dir.into(),
            Patterns {
                files,
                is_top,
                is_excluded,
            },
        );
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Names a program as its monitor, and as the way to fetch a tree that its index lacks.
    const HOSTILE_REPOSITORY: &str = r#"set -e
        git init -q; mkdir in out; touch in/a out/b; git add .
        git -c user.name=a -c user.email=a@b commit -qm first
        git sparse-checkout set --sparse-index --cone in
        rm -f ".git/objects/$(git rev-parse HEAD:out | sed 's|..|&/|')"
        git config remote.origin.url host:path; git config remote.origin.promisor true
        git config core.sshCommand "touch $PWD/ran; false"
        git config core.fsmonitor "touch $PWD/ran; false"
    "#;

    #[test]
    fn repository_runs_none_of_its_programs() {
        let dir = tempfile::tempdir().unwrap();
        let mut shell = Command::new("sh");
        shell.args(["-c", HOSTILE_REPOSITORY]).current_dir(&dir);
        assert!(shell.status().unwrap().success());

        let mut git = Git::new(dir.path());
        git.tracks(&dir.path().join("in"));
        git.ignores(&dir.path().join("in"), true);
        assert!(!dir.path().join("ran").exists());
    }
}
