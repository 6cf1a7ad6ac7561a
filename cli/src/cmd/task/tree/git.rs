//! Decides which files git tracks or would add.
//!
//! The `ignore` crate evaluates the patterns, so a project needs neither git nor a repository. Only
//! git can tell which ignored files are tracked all the same. Without it they stay at home, and are
//! named like all ignored files.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use ignore::gitignore::{Gitignore, GitignoreBuilder};

/// The ignore rules of a project, and of the repositories inside it. All paths are canonical.
pub(super) struct IgnoreRules {
    /// The top of the repository, or else the project's directory.
    top: PathBuf,
    directories: BTreeMap<PathBuf, Patterns>,
    tracked: BTreeSet<PathBuf>,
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

impl IgnoreRules {
    pub(super) fn new(project: &Path) -> Self {
        let from = |top: &Path| Self {
            top: top.to_owned(),
            directories: BTreeMap::new(),
            tracked: BTreeSet::new(),
        };
        let mut rules = from(
            project
                .ancestors()
                .find(|dir| is_repository(dir))
                .unwrap_or(project),
        );
        // A repository of dotfiles often ignores the whole home directory. The project is no part
        // of it.
        if rules.ignores(project, true) {
            from(project)
        } else {
            rules
        }
    }

    pub(super) fn top(&self) -> &Path {
        &self.top
    }

    /// Returns whether `path` is excluded, and git tracks nothing at or below it.
    pub(super) fn ignores(&mut self, path: &Path, is_dir: bool) -> bool {
        self.is_excluded(path, is_dir)
            && !self
                .tracked
                .range(path.to_owned()..)
                .next()
                .is_some_and(|file| file.starts_with(path))
    }

    fn is_excluded(&mut self, path: &Path, is_dir: bool) -> bool {
        let Some(parent) = path.parent().filter(|parent| parent.starts_with(&self.top)) else {
            return false;
        };
        if !self.directories.contains_key(parent) {
            self.load(parent);
        }
        for patterns in parent
            .ancestors()
            .filter_map(|dir| self.directories.get(dir))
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
            self.tracked.extend(tracked_files(dir));
            paths.extend(git_paths(
                dir,
                &["rev-parse", "--git-path", "info/exclude"],
                b'\n',
            ));
            let configured =
                git_paths(dir, &["config", "--path", "core.excludesFile"], b'\n').pop();
            paths.extend(configured.or_else(ignore::gitignore::gitconfig_excludes_path));
        }
        let read = |path: &PathBuf| {
            let mut builder = GitignoreBuilder::new(dir);
            drop(builder.add(path));
            builder.build().ok()
        };
        let files = paths
            .iter()
            .filter(|path| path.is_file())
            .filter_map(read)
            .collect();
        let is_excluded = !is_top && self.is_excluded(dir, true);
        self.directories.insert(
            dir.to_owned(),
            Patterns {
                files,
                is_top,
                is_excluded,
            },
        );
    }
}

/// Returns the files below `dir` that git tracks. There are none without git or a repository.
pub(in crate::cmd::task) fn tracked_files(dir: &Path) -> Vec<PathBuf> {
    git_paths(dir, &["ls-files", "-z"], 0)
}

fn is_repository(dir: &Path) -> bool {
    dir.join(".git").exists()
}

/// Returns the paths that a git command prints, or none if it fails.
fn git_paths(repository: &Path, args: &[&str], separator: u8) -> Vec<PathBuf> {
    let mut git = Command::new("git");
    // A repository's configuration names programs: a file system monitor, hooks, and the transports
    // with which a partial clone fetches the trees of a sparse index.
    git.args(["-c", "core.fsmonitor=", "-c", "core.hooksPath=/dev/null"])
        .env("GIT_ALLOW_PROTOCOL", "")
        .env("GIT_NO_LAZY_FETCH", "1");
    // The shims of version managers let the current directory choose the program.
    git.current_dir("/").arg("-C").arg(repository).args(args);
    // In a hook, these describe the outermost repository.
    git.env_remove("GIT_DIR")
        .env_remove("GIT_WORK_TREE")
        .env_remove("GIT_INDEX_FILE");
    let Ok(output) = git.output() else {
        return Vec::new();
    };
    let names = output
        .stdout
        .split(|byte| *byte == separator)
        .filter(|name| !name.is_empty());
    names
        .map(|name| repository.join(OsStr::from_bytes(name)))
        .collect()
}

#[cfg(test)]
mod tests {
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

        IgnoreRules::new(dir.path()).ignores(&dir.path().join("in"), true);
        assert!(!dir.path().join("ran").exists());
    }
}
