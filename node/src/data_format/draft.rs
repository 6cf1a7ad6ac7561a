//! The redo log of one migration step. A later release may have to apply it, so its layout must not
//! change.
//!
//! ```text
//! DIR/migration-N.part/obsolete   the relative paths to delete first, each followed by a zero byte
//! DIR/migration-N.part/new/       the files to move into DIR afterwards
//! DIR/migration-N.part/scratch/   the step's temporary files, deleted before the commit
//! ```

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use mesh30k_platform::files::{Access, AtomicFile, TEMPORARY_SUFFIX, if_present};

const OBSOLETE_FILE: &str = "obsolete";
const NEW_DIR: &str = "new";
const SCRATCH_DIR: &str = "scratch";
/// The most notices that a start prints. Their file has all of them.
const ANNOUNCED_MAX: usize = 20;

/// The changes of a migration step, which take effect together after it returns. Each `name` is
/// relative to the data directory. The spare copy of a changed file is renewed automatically, and
/// so is the high-water mark of the store.
#[derive(Debug)]
pub struct Draft {
    dir: PathBuf,
    new_dir: PathBuf,
    obsolete: Vec<u8>,
    version: usize,
    /// What to print after the commit.
    announced: Vec<String>,
}

impl Draft {
    /// Returns the data directory, which has the old format. A step must not write to it.
    pub fn old_dir(&self) -> &Path {
        &self.dir
    }

    /// Returns a path for temporary files, which does not exist at first. It is on the draft's file
    /// system, so a result can be renamed to the path from [`Self::replace`].
    pub fn scratch_dir(&self) -> PathBuf {
        path(&self.dir, self.version).join(SCRATCH_DIR)
    }

    /// Tells the owner what the step has settled: the start prints these sentences, and the file
    /// `migration-N.txt` keeps them. Call it at most once.
    ///
    /// # Errors
    /// As for [`Self::write`].
    pub fn tell_owner(&mut self, notices: &[String]) -> io::Result<()> {
        if notices.is_empty() {
            return Ok(());
        }
        let name = PathBuf::from(format!("migration-{}.txt", self.version));
        self.write(&name, (notices.join("\n") + "\n").as_bytes())?;

        self.announced = notices.iter().take(ANNOUNCED_MAX).cloned().collect();
        let file = self.dir.join(name);
        self.announced
            .push(format!("{} lists all of these changes.", file.display()));
        Ok(())
    }

    /// Like [`Self::write`], for a file that is too large for memory.
    ///
    /// # Errors
    /// As for [`Self::write`].
    pub fn create(&mut self, name: &Path) -> io::Result<File> {
        File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(self.replace(name)?)
    }

    /// Creates or replaces a file. Only its owner can read it.
    ///
    /// # Errors
    /// The draft has that file already, or as for [`Self::replace`].
    pub fn write(&mut self, name: &Path, bytes: &[u8]) -> io::Result<()> {
        mesh30k_platform::files::create(&self.replace(name)?, bytes, Access::Owner)
    }

    /// Returns the path at which the step creates the replacement of a file or of a whole
    /// directory, such as the store or the database.
    ///
    /// # Errors
    /// `name` is absolute, or the draft cannot be written.
    pub fn replace(&mut self, name: &Path) -> io::Result<PathBuf> {
        let old = self.dir.join(name);
        // A link means that the owner keeps this file elsewhere. Keep the link and replace its
        // target.
        if old.is_symlink() && old.is_file() {
            require_relative(name)?;
        } else {
            self.remove(name)?;
        }
        let path = self.new_dir.join(name);
        make_dir(path.parent().unwrap_or(&self.new_dir))?;
        Ok(path)
    }

    /// Deletes a file or a directory, if it exists.
    ///
    /// # Errors
    /// `name` is absolute.
    pub fn remove(&mut self, name: &Path) -> io::Result<()> {
        require_relative(name)?;
        // Remove the store's mark too. With the old mark, a new store with fewer writes would look
        // damaged.
        let mark = (name == Path::new(mesh30k_home::store::DIR))
            .then(|| PathBuf::from(mesh30k_home::store::MARK_FILE));
        for name in mark.as_deref().into_iter().chain([name]) {
            self.obsolete.extend_from_slice(name.as_os_str().as_bytes());
            self.obsolete.push(0);
        }
        Ok(())
    }

    /// Lets `write` fill the draft of `version`, and syncs it. Returns the notices to print. A
    /// failure leaves no draft, which frees its space.
    pub(super) fn prepare(
        dir: &Path,
        version: usize,
        write: fn(&mut Self) -> io::Result<()>,
        on_change: &dyn Fn(),
    ) -> io::Result<Vec<String>> {
        let root = path(dir, version);
        if_present(fs::remove_dir_all(&root))?;

        let fill = || -> io::Result<Vec<String>> {
            let mut draft = Self {
                dir: dir.to_owned(),
                new_dir: root.join(NEW_DIR),
                obsolete: Vec::new(),
                version,
                announced: Vec::new(),
            };
            make_dir(&draft.new_dir)?;
            on_change();
            write(&mut draft)?;
            if_present(fs::remove_dir_all(draft.scratch_dir()))?;
            on_change();
            mesh30k_platform::files::create(
                &root.join(OBSOLETE_FILE),
                &draft.obsolete,
                Access::Owner,
            )?;
            on_change();
            sync_tree(&root)?;
            sync(dir)?;
            Ok(draft.announced)
        };

        // If the removal fails too, the next attempt repeats it.
        fill().inspect_err(|_| drop(fs::remove_dir_all(&root)))
    }
}

/// Returns the directory of the draft that leads to `version`. Its suffix keeps it out of backups.
pub(super) fn path(dir: &Path, version: usize) -> PathBuf {
    dir.join(format!("migration-{version}{TEMPORARY_SUFFIX}"))
}

/// Applies and deletes the draft of `version`, if there is one. Repeating the call completes an
/// interrupted one.
pub(super) fn apply(dir: &Path, version: usize, on_change: &dyn Fn()) -> io::Result<()> {
    let root = path(dir, version);
    let list = root.join(OBSOLETE_FILE);
    if let Some(names) = if_present(fs::read(&list))? {
        for name in names
            .split(|byte| *byte == 0)
            .filter(|name| !name.is_empty())
        {
            delete(&dir.join(OsStr::from_bytes(name)), on_change)?;
        }
        // The list must be gone before the first move, or a repetition would delete new files.
        mesh30k_platform::files::remove(&list)?;
        on_change();
    }

    if root.join(NEW_DIR).try_exists()? {
        move_tree(&root.join(NEW_DIR), dir, on_change)?;
    }

    if_present(fs::remove_dir_all(&root))?;
    on_change();
    sync(dir)
}

/// Deletes a file with its spare copy, or a tree. If `path` is a link to a directory or a mount
/// point, it stays.
fn delete(path: &Path, on_change: &dyn Fn()) -> io::Result<()> {
    if !path.is_dir() {
        match mesh30k_platform::files::remove(path) {
            Ok(()) => on_change(),
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {}
            Err(error) => return Err(error),
        }
        return Ok(());
    }

    for child in children(path)?
        .into_iter()
        .filter(|child| !child.ends_with("lost+found"))
    {
        if child.is_symlink() {
            mesh30k_platform::files::remove(&child)?;
        } else {
            delete(&child, on_change)?;
        }
    }

    match fs::remove_dir(path) {
        Ok(()) => sync(path.parent().unwrap_or(path)),
        Err(error) if path.is_symlink() || error.kind() == ErrorKind::ResourceBusy => Ok(()),
        Err(error) => Err(error),
    }
}

fn move_tree(from: &Path, to: &Path, on_change: &dyn Fn()) -> io::Result<()> {
    for child in children(from)? {
        let Some(target) = child.file_name().map(|name| to.join(name)) else {
            continue;
        };
        if child.is_dir() {
            make_dir(&target)?;
            sync(to)?;
            move_tree(&child, &target, on_change)?;
        } else {
            move_file(
                &child,
                &if_present(target.canonicalize())?.unwrap_or(target),
            )?;
        }
        on_change();
    }
    Ok(())
}

fn move_file(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        Ok(()) => sync(to.parent().unwrap_or(to)),
        // The owner keeps this part of the directory on another disk.
        Err(error) if error.kind() == ErrorKind::CrossesDevices => {
            let copy = AtomicFile::begin(to, Access::Owner)?;
            io::copy(&mut File::open(from)?, &mut copy.file())?;
            copy.replace()?;
            fs::remove_file(from)
        }
        Err(error) => Err(error),
    }
}

fn require_relative(name: &Path) -> io::Result<()> {
    if name.is_absolute() {
        let message = format!("{} is not relative to the data directory", name.display());
        return Err(io::Error::new(ErrorKind::InvalidInput, message));
    }
    Ok(())
}

fn sync_tree(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        for child in &children(path)? {
            sync_tree(child)?;
        }
    }
    sync(path)
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

fn children(dir: &Path) -> io::Result<Vec<PathBuf>> {
    fs::read_dir(dir)?
        .map(|entry| entry.map(|entry| entry.path()))
        .collect()
}

fn make_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}
