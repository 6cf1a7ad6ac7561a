//! The `--out` directory.
//!
//! The paths come from a remote program, so they are untrusted. A [`ConfinedDir`] keeps every write inside the
//! directory, and never shows a half-written file.
//!
//! The place of a file does not depend on the order in which the parts end. For the part `mon/a.txt`, `out/x` becomes:
//!
//! | case | path |
//! |---|---|
//! | normally | `mon/x` |
//! | several parts wrote `mon/x` | `mon/part-a.txt/x`, and likewise for each of them |
//! | the part failed | `.failed/mon/part-a.txt/x` |

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context as _, Result, bail};
use mesh30k_files::confined::{ConfinedDir, ConfinedError, Rules};
use mesh30k_types::blob::check_path;

/// A program may write hidden files. Syncing thousands of files would be slow, and they can be fetched again.
const RULES: Rules = Rules { allows_hidden: true, is_durable: false };
/// Holds the files of failed parts. It is hidden, so that neither a glob nor a later `--each` takes them for results.
const FAILED_DIR: &str = ".failed";

/// A directory that receives the output files of one task.
pub(super) struct OutputDir {
    path: PathBuf,
    root: ConfinedDir,
    /// Each path that a successful part wrote. While the file is there, the value is its place in case of a collision.
    claims: BTreeMap<String, Option<String>>,
    /// The paths of the files that are in a part's own directory.
    separated: BTreeSet<String>,
    /// Describes the first path that several parts wrote.
    collision: Option<String>,
    has_failed_files: bool,
    /// True if the directory may hold files of this task that `claims` lacks, because their archives were evicted.
    has_unknown_files: bool,
    /// The existing own directories of those parts, by shared directory.
    evicted_dirs: BTreeMap<String, Vec<PathBuf>>,
}

/// The part that wrote a file. Both directories are prefixes for a relative path.
pub(super) struct Origin {
    shared_dir: String,
    own_dir: String,
    has_failed: bool,
    /// True if this command has retried the part, so that no earlier delivery has saved its files.
    pub(super) is_retried: bool,
    /// Set if an earlier delivery may have saved the part's files. A file that has changed since then is kept, because
    /// it is either that copy or the user's edit of it.
    pub(super) saved_since: Option<SystemTime>,
}

impl Origin {
    /// A part whose name is not a relative path is identified by its index.
    pub(super) fn new(part: u32, name: &str, has_failed: bool) -> Self {
        let name = if check_path(name).is_ok() { name } else { "" };
        let (parent, file) = name.split_at(name.rfind('/').map_or(0, |slash| slash + 1));
        // With its prefix, the label must fit the 255 bytes of a file name.
        let label = if (1..=250).contains(&file.len()) { file.to_owned() } else { part.to_string() };
        let own_dir = format!("{parent}part-{label}/");
        Self { shared_dir: parent.to_owned(), own_dir, has_failed, is_retried: false, saved_since: None }
    }

    /// A part of a task with `--all` always has its own directory, which is named after its member.
    pub(super) fn of_member(part: u32, name: &str, has_failed: bool) -> Self {
        let dir = if check_path(name).is_ok() { format!("{name}/") } else { format!("part-{part}/") };
        Self { shared_dir: dir.clone(), own_dir: dir, has_failed, is_retried: false, saved_since: None }
    }
}

impl OutputDir {
    /// Creates the directory if needed, and checks that it is writable.
    pub(super) fn open(path: &Path) -> Result<Self> {
        if path.is_file() {
            bail!("{} is a file, but --out needs a directory", path.display());
        }
        if holds_startup_files(path) {
            bail!(
                "hosts choose the names of output files, so they could replace Git hooks or login scripts in {}; use a \
                 subdirectory, as in --out {}",
                path.display(),
                path.join("results").display()
            );
        }
        let open = || -> Result<ConfinedDir> {
            fs::create_dir_all(path)?;
            let root = ConfinedDir::open(path, RULES)?;
            root.check_writable(Path::new(""))?;
            Ok(root)
        };
        let root = open().with_context(|| format!("cannot write to the output directory {}", path.display()))?;
        Ok(Self {
            path: path.to_owned(),
            root,
            claims: BTreeMap::new(),
            separated: BTreeSet::new(),
            collision: None,
            has_failed_files: false,
            has_unknown_files: false,
            evicted_dirs: BTreeMap::new(),
        })
    }

    /// Saves the file `out/PATH` of a part, whose content `fill` writes.
    pub(super) fn save(
        &mut self,
        origin: &Origin,
        path: &str,
        is_executable: bool,
        fill: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<()> {
        check_path(path)?;
        let target = self.place(origin, path)?;
        let shown = self.path.join(&target);
        let modified = || shown.symlink_metadata()?.modified();
        if origin.saved_since.is_some_and(|since| modified().is_ok_and(|at| at >= since)) {
            return Ok(fill(&mut io::sink())?);
        }
        let write = |file: &mut File| {
            fill(file)?;
            if is_executable { make_executable(file) } else { Ok(()) }
        };
        self.root.replace(target.as_ref(), write).with_context(|| format!("cannot write {}", shown.display()))
    }

    /// Records a part whose archive is gone. What an earlier delivery has saved of it is the only copy.
    pub(super) fn note_evicted(&mut self, origin: Origin) {
        self.has_unknown_files = true;
        let own_dir = self.path.join(origin.own_dir);
        if own_dir.is_dir() {
            self.evicted_dirs.entry(origin.shared_dir).or_default().push(own_dir);
        }
    }

    /// Says where files are, if they are not where the user expects them.
    pub(super) fn messages(&self, has_succeeded: bool) -> Vec<String> {
        let mut messages = Vec::from_iter(self.collision.clone());
        if self.has_failed_files {
            messages.push(format!("the files of failed parts are in {}", self.path.join(FAILED_DIR).display()));
        }
        if has_succeeded && self.claims.is_empty() && !self.has_unknown_files {
            messages.push(format!(
                "warning: no file was saved in {}; a program must write its files to out/, or to /out under WASI",
                self.path.display()
            ));
        }
        messages
    }

    /// Chooses the path of a file, and moves the files that collide with it.
    fn place(&mut self, origin: &Origin, path: &str) -> Result<String> {
        let shared = format!("{}{path}", origin.shared_dir);
        let own = format!("{}{path}", origin.own_dir);
        if origin.has_failed {
            self.has_failed_files = true;
            return self.reserve(format!("{FAILED_DIR}/{own}"));
        }
        let colliding = self.colliding(&shared);
        if colliding.is_empty() && !self.separated.contains(&shared) && !self.collides_with_evicted(origin, path) {
            self.claims.insert(shared.clone(), Some(own));
            return Ok(shared);
        }
        for from in colliding {
            let Some(to) = self.claims.get_mut(&from).and_then(Option::take) else { continue };
            let to = self.reserve(to)?;
            let moved = self.root.rename(from.as_ref(), to.as_ref());
            // A concurrent delivery, such as that of `--detach`, may have moved the file already.
            let is_moved =
                moved.as_ref().is_err_and(ConfinedError::is_not_found) && self.root.file(to.as_ref()).is_ok();
            if is_moved {
                continue;
            }
            moved.with_context(|| format!("cannot move {from} to {to} in {}", self.path.display()))?;
        }
        self.collision.get_or_insert_with(|| {
            let example = self.path.join(&own);
            format!("several parts wrote {shared}, so each has its own directory, as in {}", example.display())
        });
        self.claims.insert(shared, None);
        self.reserve(own)
    }

    /// Returns whether the files on disk suggest that an evicted part wrote the same path.
    fn collides_with_evicted(&self, origin: &Origin, path: &str) -> bool {
        let shared = self.path.join(&origin.shared_dir).join(path);
        let is_taken = self.has_unknown_files && origin.is_retried && shared.exists();
        let mut siblings = self.evicted_dirs.get(&origin.shared_dir).into_iter().flatten();
        is_taken || siblings.any(|dir| dir.join(path).exists())
    }

    /// Takes a path in a part's own directory. Fails if another file of the task is there.
    fn reserve(&mut self, path: String) -> Result<String> {
        if self.claims.get(&path).is_some_and(Option::is_some) || !self.separated.insert(path.clone()) {
            bail!("several parts wrote {}; fetch them one at a time with --part", self.path.join(path).display());
        }
        Ok(path)
    }

    /// Returns the claims that equal this path, lie below it, or are one of its parents.
    fn colliding(&self, path: &str) -> Vec<String> {
        let prefix = format!("{path}/");
        let later = self.claims.range(prefix.clone()..).map(|(claim, _)| claim.as_str());
        let below = later.take_while(|claim| claim.starts_with(&prefix));
        let above = prefix.match_indices('/').map(|(at, _)| &prefix[..at]);
        above.filter(|parent| self.claims.contains_key(*parent)).chain(below).map(str::to_owned).collect()
    }
}

/// Returns whether a directory is a Git repository or a home directory, where some files run without being asked for.
fn holds_startup_files(dir: &Path) -> bool {
    [".git", ".ssh", ".profile", ".bashrc", ".zshrc"].iter().any(|name| dir.join(name).exists())
}

/// Lets everyone execute the file who may read it, which respects the umask.
fn make_executable(file: &File) -> io::Result<()> {
    let mode = file.metadata()?.permissions().mode();
    file.set_permissions(Permissions::from_mode(mode | ((mode & 0o444) >> 2)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn save(dir: &mut OutputDir, part: u32, path: &str) -> Result<()> {
        dir.save(&Origin::new(part, "", false), path, false, |file| write!(file, "{part}"))
    }

    #[test]
    fn refuses_the_root_of_a_repository() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join(".git")).unwrap();
        assert!(OutputDir::open(root.path()).is_err());
        assert!(OutputDir::open(&root.path().join("results")).is_ok());
    }

    #[test]
    fn never_writes_outside_the_directory() {
        let inside = tempfile::tempdir().unwrap();
        let outside = tempfile::tempdir().unwrap();
        symlink(outside.path(), inside.path().join("dir")).unwrap();
        symlink(outside.path().join("x"), inside.path().join("file")).unwrap();
        let mut dir = OutputDir::open(inside.path()).unwrap();
        let absolute = outside.path().join("x").display().to_string();
        for path in ["dir/x", "dir/sub/x", "file", "../x", absolute.as_str()] {
            assert!(save(&mut dir, 0, path).is_err(), "{path}");
        }
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
    }

    #[test]
    fn colliding_files_are_all_kept_in_any_order() {
        let mut files = [(0, "a/b"), (1, "a/b"), (2, "a"), (3, "a/b/c"), (4, "d")];
        for _ in 0..files.len() {
            files.rotate_left(1);
            let home = tempfile::tempdir().unwrap();
            let mut dir = OutputDir::open(home.path()).unwrap();
            for (part, path) in files {
                save(&mut dir, part, path).unwrap();
            }
            let read = |path: &str| fs::read_to_string(home.path().join(path)).unwrap();
            assert_eq!(["part-0/a/b", "part-1/a/b", "part-2/a", "part-3/a/b/c", "d"].map(read).concat(), "01234");
            assert!(!home.path().join("a/b").is_file());
            assert!(dir.messages(true).concat().contains("several parts wrote a"));
        }
    }

    #[test]
    fn files_mirror_the_input_and_failures_stay_apart() {
        let home = tempfile::tempdir().unwrap();
        let mut dir = OutputDir::open(home.path()).unwrap();
        assert!(dir.messages(true).concat().contains("no file was saved"));
        dir.save(&Origin::new(0, "mon/a.c", false), "a", true, |file| write!(file, "good")).unwrap();
        dir.save(&Origin::new(1, "mon/b.c", true), "a", false, |file| write!(file, "bad")).unwrap();
        let paths = ["mon/a", ".failed/mon/part-b.c/a"].map(|path| home.path().join(path));
        assert_eq!(paths.each_ref().map(|path| fs::read_to_string(path).unwrap()), ["good", "bad"]);
        assert_eq!(paths.map(|path| fs::metadata(path).unwrap().permissions().mode() & 0o100), [0o100, 0]);
    }

    #[test]
    fn retry_respects_the_files_of_evicted_parts() {
        let home = tempfile::tempdir().unwrap();
        let mut first = OutputDir::open(home.path()).unwrap();
        for (part, path) in [(0, "a"), (0, "b"), (1, "b")] {
            save(&mut first, part, path).unwrap();
        }
        let mut second = OutputDir::open(home.path()).unwrap();
        second.note_evicted(Origin::new(0, "", false));
        let retried = Origin { is_retried: true, ..Origin::new(2, "", false) };
        for path in ["a", "b", "c"] {
            second.save(&retried, path, false, |file| write!(file, "2")).unwrap();
        }
        let read = |path: &str| fs::read_to_string(home.path().join(path)).unwrap();
        assert_eq!(["a", "part-2/a", "part-2/b", "c"].map(read).concat(), "0222");
    }

    #[test]
    fn failed_write_keeps_the_old_file() {
        let home = tempfile::tempdir().unwrap();
        fs::write(home.path().join("a"), "old").unwrap();
        let fill = |file: &mut dyn Write| file.write_all(b"ne").and(Err(io::Error::from(io::ErrorKind::StorageFull)));
        assert!(OutputDir::open(home.path()).unwrap().save(&Origin::new(0, "", false), "a", false, fill).is_err());
        assert_eq!(fs::read_to_string(home.path().join("a")).unwrap(), "old");
        assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
    }
}
