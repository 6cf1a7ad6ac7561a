//! Reads a commit with git's plumbing commands, which run none of the repository's programs.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;

use mesh30k_client::blobs::FileCache;
use mesh30k_ledger::types::Hash;
use mesh30k_platform::files::project::{git_command, is_repository};

use super::patch::{Committed, Mode};

/// The mode of a submodule in a tree.
const SUBMODULE: &str = "160000";

/// The files that one repository has in a commit.
pub(super) struct Tree {
    dir: PathBuf,
    /// By their paths from the top of the outermost repository.
    pub(super) files: BTreeMap<String, Committed>,
}

/// Returns the commit that is checked out in `top`, unless there is none or git fails.
pub(super) fn head(top: &Path) -> Option<String> {
    let id = String::from_utf8(output(top, &["rev-parse", "--verify", "HEAD"])?).ok()?;
    Some(id.trim_end().to_owned())
}

/// Lists a commit, and the commits of those of its submodules that are checked out.
pub(super) fn trees(top: &Path, commit: &str, cache: &FileCache) -> Option<Vec<Tree>> {
    let mut trees = Vec::new();
    let mut pending = vec![(String::new(), commit.to_owned())];
    while let Some((prefix, commit)) = pending.pop() {
        let dir = top.join(&prefix);
        let listing = match list(&dir, &commit, cache) {
            Some(listing) => listing,
            None if prefix.is_empty() => return None,
            // The files of this submodule count as new.
            None => continue,
        };

        let mut files = BTreeMap::new();
        for entry in listing.split(|byte| *byte == 0).flat_map(str::from_utf8) {
            let Some((fields, name)) = entry.split_once('\t') else {
                continue;
            };
            let [mode, _, object, bytes] = Vec::from_iter(fields.split_whitespace())[..] else {
                continue;
            };

            let path = format!("{prefix}{name}");
            let object = object.to_owned();
            if let Some((mode, bytes)) = Mode::parse(mode).zip(bytes.parse().ok()) {
                files.insert(
                    path,
                    Committed {
                        mode,
                        object,
                        bytes,
                    },
                );
            } else if mode == SUBMODULE && is_submodule(&dir, name) {
                pending.push((path + "/", object));
            }
        }
        trees.push(Tree { dir, files });
    }
    Some(trees)
}

/// Returns the output of `git ls-tree`, which opens every object to find its size.
fn list(dir: &Path, commit: &str, cache: &FileCache) -> Option<Vec<u8>> {
    let question = Hash::of(b"git ls-tree -r -l -z");
    let subject = Hash::of(commit.as_bytes());
    if let Some(listing) = cache.recall(question, subject) {
        return Some(listing);
    }

    let listing = output(dir, &["ls-tree", "-r", "-l", "-z", commit])?;
    // Git prints this size for an object that a partial clone has not fetched yet.
    if !String::from_utf8_lossy(&listing).contains(" BAD\t") {
        cache.remember(question, subject, &listing);
    }
    Some(listing)
}

/// A link or a `..` in a crafted commit must not lead to another repository, or back to this one.
fn is_submodule(parent: &Path, name: &str) -> bool {
    let dir = parent.join(name);
    let is_inside = dir
        .canonicalize()
        .is_ok_and(|real| real == dir && real != parent);
    is_inside && is_repository(&dir)
}

impl Tree {
    /// Passes the content of each of `objects` to `visit`, with its index. It skips those that the
    /// repository lacks.
    pub(super) fn read(
        &self,
        objects: &[&str],
        mut visit: impl FnMut(usize, &mut dyn Read) -> io::Result<()>,
    ) -> io::Result<()> {
        if objects.is_empty() {
            return Ok(());
        }
        let mut git = command(&self.dir, &["cat-file", "--batch", "--buffer"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let pipes = git.stdin.take().zip(git.stdout.take());
        let (mut stdin, stdout) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;

        let visited = thread::scope(|scope| {
            // A failure to write shows as missing objects.
            scope.spawn(move || stdin.write_all((objects.join("\n") + "\n").as_bytes()));

            let mut stdout = BufReader::new(stdout);
            for index in 0..objects.len() {
                let mut header = String::new();
                stdout.read_line(&mut header)?;
                let size = header.split_whitespace().nth(2).map(str::parse);
                let Some(Ok(bytes)) = size else { continue };

                let mut content = stdout.by_ref().take(bytes);
                visit(index, &mut content)?;
                io::copy(&mut content, &mut io::sink())?;
                stdout.skip_until(b'\n')?;
            }
            Ok(())
        });
        git.wait()?;
        visited
    }
}

fn command(dir: &Path, args: &[&str]) -> Command {
    let mut git = git_command(dir, args);
    // A clone does not get the repository's replacements.
    git.env("GIT_NO_REPLACE_OBJECTS", "1").stderr(Stdio::null());
    git
}

fn output(dir: &Path, args: &[&str]) -> Option<Vec<u8>> {
    let output = command(dir, args).output().ok()?;
    output.status.success().then_some(output.stdout)
}
