//! Finds the commit of a source tree: a clone, cargo's checkout, or an archive made by git.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// `git archive` replaces this file's text with the commit; see `.gitattributes`.
const ARCHIVED_COMMIT: &str = "cli/version/archived-commit";
const DIGITS_SHOWN: usize = 9;

/// Returns the abbreviated commit of the tree at `root`.
pub(crate) fn find(root: &Path) -> Option<String> {
    read_hash(&root.join(ARCHIVED_COMMIT))
        .or_else(|| abbreviate(&git(root, &["rev-parse", "HEAD"])?))
        .or_else(|| read_head(root))
}

/// Returns the files of which one changes when another commit is checked out.
pub(crate) fn files_to_watch(root: &Path) -> Vec<PathBuf> {
    // The reflog also changes if the branch is packed. A reftable repository has only the last file.
    let mut names = vec![
        "HEAD".to_owned(),
        "logs/HEAD".to_owned(),
        "reftable/tables.list".to_owned(),
    ];
    names.extend(git(root, &["symbolic-ref", "HEAD"]));

    names
        .iter()
        .filter_map(|name| git(root, &["rev-parse", "--git-path", name]))
        .map(|path| root.join(path))
        .filter(|path| path.is_file())
        .collect()
}

/// Reads HEAD without git, which cargo does not need for its checkout.
fn read_head(root: &Path) -> Option<String> {
    let repository = root.join(".git");
    let head = fs::read_to_string(repository.join("HEAD")).ok()?;
    match head.strip_prefix("ref: ") {
        Some(branch) => read_hash(&repository.join(branch.trim())),
        None => abbreviate(&head),
    }
}

fn git(root: &Path, arguments: &[&str]) -> Option<String> {
    // Unless we name the repository, git would report one that merely contains the tree.
    let output = Command::new("git")
        .current_dir(root)
        .arg("--git-dir=.git")
        .args(arguments)
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

fn read_hash(file: &Path) -> Option<String> {
    abbreviate(&fs::read_to_string(file).ok()?)
}

fn abbreviate(hash: &str) -> Option<String> {
    let digits = hash.get(..DIGITS_SHOWN)?;
    let is_hash = digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    is_hash.then(|| digits.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(folder: &Path, script: &str) -> String {
        let output = Command::new("sh")
            .args(["-ec", script])
            .current_dir(folder)
            .env("GIT_CONFIG_GLOBAL", "/dev/null")
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// Commits everything, and returns the abbreviated commit.
    fn commit(root: &Path) -> String {
        shell(
            root,
            "git add . && git -c user.name=a -c user.email=a@example.org commit -q --allow-empty -m a
             git rev-parse --short=9 HEAD",
        )
    }

    /// A macro's dependencies share their features with those of build scripts, so the crate
    /// `tempfile` would make the tests compile RocksDB's bindings and their dependents again.
    struct TempDir(PathBuf);

    impl TempDir {
        fn path(&self) -> &Path {
            &self.0
        }
    }

    impl Drop for TempDir {
        fn drop(&mut self) {
            drop(fs::remove_dir_all(&self.0));
        }
    }

    fn repository() -> TempDir {
        let root = TempDir(shell(Path::new("."), "mktemp -d").into());
        shell(root.path(), "git init -q && mkdir -p cli/version");
        let attributes = format!("/{ARCHIVED_COMMIT} export-subst");
        fs::write(root.path().join(".gitattributes"), attributes).unwrap();
        fs::write(root.path().join(ARCHIVED_COMMIT), "$Format:%H$\n").unwrap();
        root
    }

    #[test]
    fn clone_and_worktree_have_their_own_commits() {
        let root = repository();
        let first = commit(root.path());
        assert_eq!(find(root.path()).unwrap(), first);
        assert_eq!(read_head(root.path()).unwrap(), first);

        shell(root.path(), "git worktree add -q --detach other");
        let other = root.path().join("other");
        let second = commit(&other);
        assert_eq!(find(&other).unwrap(), second);
        assert_eq!(find(root.path()).unwrap(), first);
    }

    #[test]
    fn archive_keeps_its_commit_and_a_plain_copy_has_none() {
        let root = repository();
        let archived = commit(root.path());
        shell(
            root.path(),
            "git archive --prefix=archive/ HEAD | tar -x; mkdir copy; cp -R cli copy",
        );
        commit(root.path());

        assert_eq!(find(&root.path().join("archive")).unwrap(), archived);
        assert_eq!(find(&root.path().join("copy")), None);
    }

    #[test]
    fn commit_changes_a_watched_file_even_if_the_branch_is_packed() {
        let root = repository();
        commit(root.path());
        shell(root.path(), "git pack-refs --all");
        let files = files_to_watch(root.path());
        let before: Vec<_> = files.iter().map(|file| fs::read(file).unwrap()).collect();

        commit(root.path());
        let after: Vec<_> = files.iter().map(|file| fs::read(file).unwrap()).collect();
        assert_ne!(before, after);
    }
}
