//! The `--out` directory.
//!
//! The paths come from a remote program, so they are untrusted. A [`ConfinedDir`] keeps every write inside the
//! directory, and never shows a half-written file.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use mesh30k_files::confined::{ConfinedDir, Rules};
use mesh30k_types::blob::check_path;

/// A program may write hidden files. Syncing thousands of files would be slow, and they can be fetched again.
const RULES: Rules = Rules { allows_hidden: true, is_durable: false };

/// A directory that receives the output files of one task.
pub(super) struct OutputDir {
    path: PathBuf,
    root: ConfinedDir,
    /// The relative paths of the files saved so far.
    saved: BTreeSet<String>,
    /// Describes the first file that two parts wrote.
    collision: Option<String>,
}

impl OutputDir {
    /// Creates the directory if needed, and checks that it is writable.
    pub(super) fn open(path: &Path) -> Result<Self> {
        if path.is_file() {
            bail!("{} is a file, but --out needs a directory", path.display());
        }
        let open = || -> Result<ConfinedDir> {
            fs::create_dir_all(path)?;
            let root = ConfinedDir::open(path, RULES)?;
            root.check_writable(Path::new(""))?;
            Ok(root)
        };
        let root = open().with_context(|| format!("cannot write to the output directory {}", path.display()))?;
        Ok(Self { path: path.to_owned(), root, saved: BTreeSet::new(), collision: None })
    }

    /// Saves a file of `part`, whose content `fill` writes. If an earlier part wrote the same path, the file goes below
    /// `part-N/` instead, and [`Self::check`] fails.
    pub(super) fn save(&mut self, part: u32, path: &str, fill: impl FnOnce(&mut File) -> io::Result<()>) -> Result<()> {
        check_path(path)?;
        let mut target = path.to_owned();
        if self.is_taken(&target) {
            target = format!("part-{part}/{path}");
            let saved_as = self.path.join(&target);
            self.collision.get_or_insert_with(|| format!("{path}; the file of part {part} is {}", saved_as.display()));
        }
        let shown = self.path.join(&target);
        if self.is_taken(&target) {
            bail!("several parts wrote {}; fetch them one at a time with --part", shown.display());
        }
        self.root.replace(target.as_ref(), fill).with_context(|| format!("cannot write {}", shown.display()))?;
        self.saved.insert(target);
        Ok(())
    }

    /// Fails if two parts wrote the same path.
    pub(super) fn check(&self) -> Result<()> {
        let Some(collision) = &self.collision else { return Ok(()) };
        bail!(
            "several parts wrote {collision}. Every file was saved; give each part its own path, for example with {{name}} and input files with different names"
        )
    }

    /// Returns whether a saved file has this path, lies below it, or is one of its parents.
    fn is_taken(&self, path: &str) -> bool {
        let prefix = format!("{path}/");
        self.saved.contains(path)
            || self.saved.range(prefix.clone()..).next().is_some_and(|saved| saved.starts_with(&prefix))
            || path.match_indices('/').any(|(at, _)| self.saved.contains(&path[..at]))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::fs::symlink;

    use super::*;

    fn save(dir: &mut OutputDir, part: u32, path: &str) -> Result<()> {
        dir.save(part, path, |file| write!(file, "{part}"))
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
    fn colliding_files_are_all_kept() {
        let home = tempfile::tempdir().unwrap();
        let mut dir = OutputDir::open(home.path()).unwrap();
        save(&mut dir, 0, "a/b").unwrap();
        dir.check().unwrap();
        for (part, path) in [(1, "a/b"), (2, "a"), (3, "a/b/c")] {
            save(&mut dir, part, path).unwrap();
        }
        let read = |path: &str| fs::read_to_string(home.path().join(path)).unwrap();
        assert_eq!(["a/b", "part-1/a/b", "part-2/a", "part-3/a/b/c"].map(read), ["0", "1", "2", "3"]);
        assert!(dir.check().unwrap_err().to_string().contains("several parts wrote a/b"));
    }

    #[test]
    fn failed_write_keeps_the_old_file() {
        let home = tempfile::tempdir().unwrap();
        fs::write(home.path().join("a"), "old").unwrap();
        let fill = |file: &mut File| file.write_all(b"ne").and(Err(io::Error::from(io::ErrorKind::StorageFull)));
        assert!(OutputDir::open(home.path()).unwrap().save(0, "a", fill).is_err());
        assert_eq!(fs::read_to_string(home.path().join("a")).unwrap(), "old");
        assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
    }
}
