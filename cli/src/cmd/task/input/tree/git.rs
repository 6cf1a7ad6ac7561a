//! Decides which files git tracks or would add.
//!
//! The `ignore` crate evaluates the patterns, so a project needs neither git nor a repository. Only
//! git can tell which ignored files are tracked all the same. Without it they stay at home, and are
//! named like all ignored files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use ignore::gitignore::{Gitignore, GitignoreBuilder};
use mesh30k_platform::files::project::{git_paths, is_repository, tracked_files};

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
            self.tracked.extend(tracked_files(dir).unwrap_or_default());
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

        IgnoreRules::new(dir.path()).ignores(&dir.path().join("in"), true);
        assert!(!dir.path().join("ran").exists());
    }
}
