//! Decides into which directories the result files from another machine may be written.
//!
//! Some tools run commands from a data file, such as `package.json`, so a safe name is not enough.
//! A *project* takes no result without the user's consent. A directory is a project if it is a Git
//! repository or a home directory, or if Git tracks source code in it. The command line, plans and
//! the MCP server all ask a [`ProjectCheck`]. Everything here blocks.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use mesh30k_types::result_names::{is_command, is_data};

/// The entries that mark a repository or a home directory.
const MARKERS: [&str; 5] = [".git", ".ssh", ".profile", ".bashrc", ".zshrc"];

/// Finds the projects at and below the directory that the user has named for results.
#[derive(Debug)]
pub struct ProjectCheck {
    top: PathBuf,
    is_project: bool,
    /// Caches whether each subdirectory is a project. It is checked before its first result is
    /// written, so the results themselves cannot turn it into a project.
    subdirectories: BTreeMap<PathBuf, bool>,
}

impl ProjectCheck {
    /// `top` must be canonical, but need not exist. It also counts as a project if it contains
    /// `work_dir`, the directory from which the task was submitted.
    pub fn new(top: &Path, work_dir: Option<&Path>) -> Self {
        Self {
            top: top.to_owned(),
            is_project: work_dir.is_some_and(|work_dir| work_dir.starts_with(top))
                || has_marker(top)
                || may_have_tracked_source(top),
            subdirectories: BTreeMap::new(),
        }
    }

    /// Returns whether the named directory itself is a project.
    pub const fn is_project(&self) -> bool {
        self.is_project
    }

    /// Returns whether a file at this relative path would be in a project.
    pub fn enters_project(&mut self, file: &Path) -> bool {
        // The check of `top` has covered all tracked files below it, except those in nested
        // repositories. So only the markers are left to check.
        self.is_project
            || file.ancestors().skip(1).any(|dir| {
                let cached = self.subdirectories.entry(dir.to_owned());
                !dir.as_os_str().is_empty()
                    && *cached.or_insert_with(|| has_marker(&self.top.join(dir)))
            })
    }
}

fn has_marker(dir: &Path) -> bool {
    MARKERS.iter().any(|name| dir.join(name).exists())
}

/// Returns whether Git tracks source code in `dir`. If Git fails (it is not installed, or the
/// repository belongs to another user), any content of `dir` counts as source code.
fn may_have_tracked_source(dir: &Path) -> bool {
    if !dir.ancestors().any(is_repository) {
        return false;
    }

    match tracked_files(dir) {
        Some(files) => files.iter().any(|path| is_source_code(path)),
        None => dir.read_dir().is_ok_and(|mut names| names.next().is_some()),
    }
}

/// Hidden files do not count, because `.gitkeep` and `.gitignore` often mark a place for results.
fn is_source_code(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_executable = path.metadata().is_ok_and(|file| file.mode() & 0o100 != 0);
    !name.starts_with('.') && (!is_data(&name) || is_command(&name, is_executable))
}

/// Returns whether `dir` is the top of a Git repository.
pub fn is_repository(dir: &Path) -> bool {
    dir.join(".git").exists()
}

/// Returns the files below `dir` that git tracks, or `None` if git fails.
pub fn tracked_files(dir: &Path) -> Option<Vec<PathBuf>> {
    git_paths(dir, &["ls-files", "-z"], 0)
}

/// Returns a git command for a repository that may be hostile. The caller must not let it read the
/// working tree through the repository's filters, as `git status` and `git diff` do.
pub fn git_command(repository: &Path, args: &[&str]) -> Command {
    let mut git = Command::new("git");
    // Stop the repository's configuration from running programs: a file system monitor, hooks, or
    // the transports with which a partial clone fetches missing objects.
    git.args(["-c", "core.fsmonitor=", "-c", "core.hooksPath=/dev/null"])
        .env("GIT_ALLOW_PROTOCOL", "")
        .env("GIT_NO_LAZY_FETCH", "1");

    // Run git from `/`. With a version manager's shim, the current directory could choose which
    // program runs.
    git.current_dir("/").arg("-C").arg(repository).args(args);
    // Git sets these when it runs a hook, and they would point to that hook's repository.
    git.env_remove("GIT_DIR")
        .env_remove("GIT_WORK_TREE")
        .env_remove("GIT_INDEX_FILE");
    git
}

/// Returns the paths that a git command prints, or `None` if it fails.
pub fn git_paths(repository: &Path, args: &[&str], separator: u8) -> Option<Vec<PathBuf>> {
    let output = git_command(repository, args)
        .output()
        .ok()
        .filter(|output| output.status.success())?;
    let names = output
        .stdout
        .split(|byte| *byte == separator)
        .filter(|name| !name.is_empty());
    Some(
        names
            .map(|name| repository.join(OsStr::from_bytes(name)))
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Git fails in `broken`, as it does in a repository of another user.
    const SCENE: &str = "set -e
        mkdir -p code/web/src code/web/results broken/src broken/empty
        touch code/web/src/a.js code/web/results/a.csv broken/src/a.js broken/.git
        cd code/web; git init -q; git add .";

    #[test]
    fn every_directory_that_a_result_enters_is_judged() {
        let dir = tempfile::tempdir().unwrap();
        let mut shell = Command::new("sh");
        shell.args(["-c", SCENE]).current_dir(&dir);
        assert!(shell.status().unwrap().success());

        for (top, file, expected) in [
            ("code", "a.csv", false),
            ("code", "new/a.csv", false),
            ("code", "web/package.json", true),
            ("code", "web/new/package.json", true),
            ("code/web/src", "package.json", true),
            ("code/web/results", "a.csv", false),
            ("code/web/new", "a.csv", false),
            ("broken/src", "package.json", true),
            ("broken/empty", "a.csv", false),
        ] {
            let mut check = ProjectCheck::new(&dir.path().join(top), None);
            assert_eq!(
                check.enters_project(file.as_ref()),
                expected,
                "{top} {file}"
            );
        }
    }
}
