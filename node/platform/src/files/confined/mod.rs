//! Path confinement: file access by untrusted paths that cannot leave one directory.
//!
//! The paths come from plans, clients, peers and their programs. `cap-std` keeps every access below
//! an open directory. [`ConfinedDir`] adds stricter rules:
//!
//! - It follows no symbolic link, because even a link that stays inside could lead to a hidden
//!   file. It opens each name relative to its open parent, so a link that appears after a check
//!   cannot redirect the access.
//! - It opens only regular files and directories. A named pipe would block, and opening a device
//!   can have an effect.
//! - It never writes to an existing file, so a write cannot change an outside file through a hard
//!   link. A hard link can be read, because it cannot be told apart from the original file.
//!
//! All methods block.

mod error;
#[cfg(test)]
mod tests;

use std::ffi::{OsStr, OsString};
use std::fs::{File, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Component, Path, PathBuf};

use cap_fs_ext::{DirExt as _, FollowSymlinks, OpenOptionsFollowExt as _, OpenOptionsSyncExt as _};
use cap_std::ambient_authority;
use cap_std::fs::{
    Dir, DirBuilder, DirBuilderExt as _, Metadata, MetadataExt as _, OpenOptions,
    OpenOptionsExt as _,
};
use rustix::fs::{Access, AtFlags, Mode, RawMode, accessat, chmodat};

pub use self::error::ConfinedError;
use super::TEMPORARY_SUFFIX;

type Result<T> = std::result::Result<T, ConfinedError>;

/// The usual permissions of a new file, before the umask applies.
const FILE_MODE: u32 = 0o666;
const DIRECTORY_MODE: u32 = 0o777;

/// Options of a [`ConfinedDir`].
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    /// If false, names that start with `.` are refused, and left out of listings.
    pub allows_hidden: bool,
    /// If true, a write returns only once it would survive a power failure.
    pub is_durable: bool,
}

/// An open directory that no path can leave.
#[derive(Debug)]
pub struct ConfinedDir {
    dir: Dir,
    rules: Rules,
    excluded: Option<FileId>,
    directory_mode: u32,
}

/// An open file or directory. A directory has the rules of its parent.
#[derive(Debug)]
pub enum Entry {
    File(File),
    Directory(ConfinedDir),
}

/// Identifies a file under all of its names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileId {
    device: u64,
    inode: u64,
}

impl FileId {
    fn of(metadata: &Metadata) -> Self {
        Self {
            device: metadata.dev(),
            inode: metadata.ino(),
        }
    }

    fn at(path: &Path) -> io::Result<Self> {
        Ok(Self::of(&Metadata::from_just_metadata(path.metadata()?)))
    }
}

impl AsFd for ConfinedDir {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.dir.as_fd()
    }
}

impl ConfinedDir {
    /// Opens the directory at a trusted path, which may contain symbolic links.
    pub fn open(path: &Path, rules: Rules) -> Result<Self> {
        Self::of_root(&Dir::open_ambient_dir(path, ambient_authority())?, rules)
    }

    /// Opens a directory whose path was canonical when the caller checked it.
    ///
    /// # Errors
    /// [`ConfinedError::Redirected`] if it no longer is, or as for [`Self::open`].
    pub fn open_canonical(path: &Path, rules: Rules) -> Result<Self> {
        let mut current = Dir::open_ambient_dir("/", ambient_authority())?;
        for name in path
            .strip_prefix("/")
            .map_err(|_| ConfinedError::Redirected)?
        {
            if current.symlink_metadata(name)?.is_symlink() {
                return Err(ConfinedError::Redirected);
            }
            current = current.open_dir_nofollow(name)?;
        }
        Self::of_root(&current, rules)
    }

    /// Also refuses the directory that is now at `path`, even after it is renamed.
    ///
    /// # Errors
    /// The directory does not exist.
    pub fn excluding(self, path: &Path) -> Result<Self> {
        Ok(Self {
            excluded: Some(FileId::at(path)?),
            ..self
        })
    }

    /// Creates new directories with mode 0700, so that other users cannot access them.
    #[must_use]
    pub fn with_private_directories(self) -> Self {
        Self {
            directory_mode: 0o700,
            ..self
        }
    }

    /// Opens a file or a directory for reading.
    ///
    /// # Errors
    /// The path breaks a rule, does not exist, or cannot be opened.
    pub fn entry(&self, path: &Path) -> Result<Entry> {
        let (parent, name) = self.parent(path, Self::subdirectory)?;
        parent.child(name)
    }

    /// Like [`Self::entry`], but first restores the owner's permission to read the last name of
    /// `path`. No untrusted process may still be able to change the directory, because `chmod`
    /// would follow a new link.
    ///
    /// # Errors
    /// The permissions cannot be changed, or as for [`Self::entry`].
    pub fn force_entry(&self, path: &Path) -> Result<Entry> {
        let (parent, name) = self.parent(path, Self::subdirectory)?;
        let metadata = parent.inspect(name)?;
        let mode = Mode::from_raw_mode(metadata.mode() as RawMode);
        let needed = if metadata.is_dir() {
            Mode::RWXU
        } else {
            Mode::RUSR
        };
        if !mode.contains(needed) {
            chmodat(&parent.dir, name, mode | needed, AtFlags::empty()).map_err(io::Error::from)?;
        }
        parent.child(name)
    }

    /// Opens a file for reading.
    ///
    /// # Errors
    /// [`ConfinedError::NotFile`], or as for [`Self::entry`].
    pub fn file(&self, path: &Path) -> Result<File> {
        match self.entry(path)? {
            Entry::File(file) => Ok(file),
            Entry::Directory(_) => Err(ConfinedError::NotFile(path.into())),
        }
    }

    /// Opens a directory. The empty path means this one.
    ///
    /// # Errors
    /// [`ConfinedError::NotDirectory`], or as for [`Self::entry`].
    pub fn directory(&self, path: &Path) -> Result<Self> {
        self.split(path)?
            .into_iter()
            .try_fold(self.try_clone()?, |parent, name| parent.subdirectory(name))
    }

    /// Returns the metadata of this directory.
    pub fn metadata(&self) -> Result<std::fs::Metadata> {
        Ok(self.dir.try_clone()?.into_std_file().metadata()?)
    }

    /// Iterates over the names in this directory, in no particular order.
    pub fn names(&self) -> Result<impl Iterator<Item = Result<OsString>>> {
        let names = self.dir.entries()?.map(|entry| Ok(entry?.file_name()));
        Ok(names
            .filter(|name: &Result<OsString>| !name.as_ref().is_ok_and(|name| self.hides(name))))
    }

    /// Checks that files can be created in the directory `path`, or in its nearest ancestor that
    /// exists. The empty path means this directory. Changes nothing.
    ///
    /// # Errors
    /// The path breaks a rule, or the directory is not writable.
    pub fn check_writable(&self, path: &Path) -> Result<()> {
        let mut nearest = self.try_clone()?;
        for name in self.split(path)? {
            match nearest.subdirectory(name) {
                Err(error) if error.is_not_found() => break,
                inner => nearest = inner?,
            }
        }
        accessat(&nearest.dir, ".", Access::WRITE_OK, AtFlags::empty())
            .map_err(|errno| io::Error::from(errno).into())
    }

    /// Writes a file atomically with `fill`, and creates its directories. A replaced file keeps its
    /// permissions, except for the setuid, setgid and sticky bits.
    ///
    /// # Errors
    /// The path breaks a rule or is a directory, or the file cannot be written. No partial file
    /// remains.
    pub fn replace(
        &self,
        path: &Path,
        fill: impl FnOnce(&mut File) -> io::Result<()>,
    ) -> Result<()> {
        self.replace_if(path, |file| fill(file).map(|()| true))
    }

    /// Like [`Self::replace`], but discards the new content if `fill` returns false.
    ///
    /// # Errors
    /// As for [`Self::replace`].
    pub fn replace_if(
        &self,
        path: &Path,
        fill: impl FnOnce(&mut File) -> io::Result<bool>,
    ) -> Result<()> {
        let writer = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
        self.replace_as(writer, path, fill)
    }

    /// Removes the temporary file that a crash in [`Self::replace_as`] has left beside `path`, if
    /// there is one.
    ///
    /// # Errors
    /// The path breaks a rule, or the file cannot be removed.
    pub fn remove_temporary(&self, writer: u64, path: &Path) -> Result<()> {
        let removed = self
            .parent(path, Self::subdirectory)
            .and_then(|(parent, _)| Ok(parent.dir.remove_file(temporary_name(writer))?));
        match removed {
            Err(error) if error.is_not_found() => Ok(()),
            removed => removed,
        }
    }

    /// Like [`Self::replace_if`], but `writer` names the temporary file, so that the caller can
    /// find it after a crash.
    ///
    /// # Errors
    /// [`ConfinedError::Exists`] if that file exists, or as for [`Self::replace`].
    pub fn replace_as(
        &self,
        writer: u64,
        path: &Path,
        fill: impl FnOnce(&mut File) -> io::Result<bool>,
    ) -> Result<()> {
        let (parent, name) = self.parent(path, Self::ensure_subdirectory)?;

        // The new file keeps the permissions of the old one.
        let permissions = match parent.inspect(name) {
            Ok(old) if old.is_dir() => return Err(ConfinedError::NotFile(name.into())),
            Ok(old) => Some(Permissions::from_mode(old.mode() & 0o777)),
            Err(error) if error.is_not_found() => None,
            Err(error) => return Err(error),
        };

        let temporary = temporary_name(writer);
        let mut is_wanted = false;
        parent.write_new(&temporary, |file| {
            if let Some(permissions) = permissions {
                file.set_permissions(permissions)?;
            }
            is_wanted = fill(file)?;
            Ok(())
        })?;
        if !is_wanted {
            return Ok(parent.dir.remove_file(&temporary)?);
        }

        parent
            .dir
            .rename(&temporary, &parent.dir, name)
            .inspect_err(|_| parent.discard(&temporary))?;
        parent.sync()
    }

    /// Moves a file atomically, and creates its new directories. It replaces a file at `to`.
    ///
    /// # Errors
    /// Fails if `from` does not exist, or as for [`Self::replace`].
    pub fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        let (old_parent, old_name) = self.parent(from, Self::subdirectory)?;
        let (new_parent, new_name) = self.parent(to, Self::ensure_subdirectory)?;
        old_parent.dir.rename(old_name, &new_parent.dir, new_name)?;
        new_parent.sync()?;
        old_parent.sync()
    }

    /// Removes a file.
    ///
    /// # Errors
    /// The path breaks a rule, does not exist or is a directory.
    pub fn remove(&self, path: &Path) -> Result<()> {
        let (parent, name) = self.parent(path, Self::subdirectory)?;
        parent.inspect(name)?;
        parent.dir.remove_file(name)?;
        parent.sync()
    }

    /// Removes a directory, if it exists and is empty.
    ///
    /// # Errors
    /// The path breaks a rule or is a file, or the directory cannot be removed.
    pub fn remove_if_empty(&self, path: &Path) -> Result<()> {
        let removed = self
            .parent(path, Self::subdirectory)
            .and_then(|(parent, name)| {
                parent.inspect(name)?;
                parent.dir.remove_dir(name)?;
                parent.sync()
            });
        match removed {
            Err(ConfinedError::Io(error)) if error.kind() == ErrorKind::DirectoryNotEmpty => Ok(()),
            Err(error) if error.is_not_found() => Ok(()),
            removed => removed,
        }
    }

    /// Writes a new file in place, and creates its directories.
    ///
    /// # Errors
    /// [`ConfinedError::Exists`] if anything has that name, or as for [`Self::replace`].
    pub fn create(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        let (parent, name) = self.parent(path, Self::ensure_subdirectory)?;
        parent.write_new(name, |file| file.write_all(bytes))?;
        parent.sync()
    }

    /// Creates an empty file and its directories. The umask applies to `mode`. The caller syncs
    /// what it writes.
    ///
    /// # Errors
    /// As for [`Self::create`].
    pub fn create_file(&self, path: &Path, mode: u32) -> Result<File> {
        let (parent, name) = self.parent(path, Self::ensure_subdirectory)?;
        let file = parent.open_new(name, mode)?;
        parent.sync()?;
        Ok(file)
    }

    /// Creates a directory and its parents, unless they exist.
    ///
    /// # Errors
    /// The path breaks a rule or is a file, or a directory cannot be created.
    pub fn create_directory(&self, path: &Path) -> Result<()> {
        let (parent, name) = self.parent(path, Self::ensure_subdirectory)?;
        parent.ensure_subdirectory(name).map(drop)
    }

    /// Creates a symbolic link and its directories. The caller checks where `target` leads.
    ///
    /// # Errors
    /// The path breaks a rule or exists, or the link cannot be created.
    pub fn symlink(&self, path: &Path, target: &Path) -> Result<()> {
        let (parent, name) = self.parent(path, Self::ensure_subdirectory)?;
        rustix::fs::symlinkat(target, &parent.dir, name).map_err(io::Error::from)?;
        parent.sync()
    }

    /// Returns the target of a symbolic link, which may lead anywhere.
    ///
    /// # Errors
    /// The path breaks a rule, or is not a symbolic link.
    pub fn read_link(&self, path: &Path) -> Result<PathBuf> {
        let (parent, name) = self.parent(path, Self::subdirectory)?;
        Ok(parent.dir.read_link_contents(name)?)
    }

    fn of_root(root: &Dir, rules: Rules) -> Result<Self> {
        // `root` may have been opened with `O_PATH`, which checks no permission and cannot be
        // synced.
        Ok(Self {
            dir: Dir::from_std_file(root.open(".")?.into_std()),
            rules,
            excluded: None,
            directory_mode: DIRECTORY_MODE,
        })
    }

    /// Splits a path into its names. All of them are checked before anything is created.
    fn split<'a>(&self, path: &'a Path) -> Result<Vec<&'a OsStr>> {
        let checked = path.components().map(|component| match component {
            Component::Normal(name) if self.hides(name) => Err(ConfinedError::Hidden(name.into())),
            Component::Normal(name) => Ok(name),
            _ => Err(ConfinedError::NotBelow),
        });
        checked.collect()
    }

    fn hides(&self, name: &OsStr) -> bool {
        !self.rules.allows_hidden && is_hidden(name)
    }

    /// Descends with `step` to the directory that contains `path`. Also returns the last name of
    /// `path`.
    fn parent<'a>(
        &self,
        path: &'a Path,
        step: fn(&Self, &OsStr) -> Result<Self>,
    ) -> Result<(Self, &'a OsStr)> {
        let mut names = self.split(path)?;
        let last = names.pop().ok_or(ConfinedError::NotBelow)?;
        let parent = names
            .into_iter()
            .try_fold(self.try_clone()?, |parent, name| step(&parent, name))?;
        Ok((parent, last))
    }

    fn subdirectory(&self, name: &OsStr) -> Result<Self> {
        match self.child(name)? {
            Entry::File(_) => Err(ConfinedError::NotDirectory(name.into())),
            Entry::Directory(directory) => Ok(directory),
        }
    }

    fn ensure_subdirectory(&self, name: &OsStr) -> Result<Self> {
        match self
            .dir
            .create_dir_with(name, DirBuilder::new().mode(self.directory_mode))
        {
            Ok(()) => self.sync()?,
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error.into()),
        }
        self.subdirectory(name)
    }

    fn child(&self, name: &OsStr) -> Result<Entry> {
        self.inspect(name)?;
        // The name may have become a link or a pipe since then. So do not follow or block, and
        // check again.
        let file = self.dir.open_with(
            name,
            OpenOptions::new()
                .read(true)
                .follow(FollowSymlinks::No)
                .nonblock(true),
        )?;
        if self.check_metadata(name, file.metadata()?)?.is_dir() {
            Ok(Entry::Directory(Self {
                dir: Dir::from_std_file(file.into_std()),
                ..*self
            }))
        } else {
            Ok(Entry::File(file.into_std()))
        }
    }

    /// Checks a name without opening it.
    fn inspect(&self, name: &OsStr) -> Result<Metadata> {
        self.check_metadata(name, self.dir.symlink_metadata(name)?)
    }

    fn check_metadata(&self, name: &OsStr, metadata: Metadata) -> Result<Metadata> {
        if metadata.is_symlink() {
            Err(ConfinedError::Symlink(name.into()))
        } else if !metadata.is_file() && !metadata.is_dir() {
            Err(ConfinedError::Special(name.into()))
        } else if self.excluded == Some(FileId::of(&metadata)) {
            Err(ConfinedError::Excluded(name.into()))
        } else {
            Ok(metadata)
        }
    }

    fn open_new(&self, name: &OsStr, mode: u32) -> Result<File> {
        match self.dir.open_with(
            name,
            OpenOptions::new().write(true).create_new(true).mode(mode),
        ) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                Err(ConfinedError::Exists(name.into()))
            }
            file => Ok(file?.into_std()),
        }
    }

    fn write_new(
        &self,
        name: &OsStr,
        fill: impl FnOnce(&mut File) -> io::Result<()>,
    ) -> Result<()> {
        let mut file = self.open_new(name, FILE_MODE)?;
        let written = fill(&mut file).and_then(|()| {
            if self.rules.is_durable {
                file.sync_all()
            } else {
                Ok(())
            }
        });
        Ok(written.inspect_err(|_| self.discard(name))?)
    }

    /// Removes the file of a failed write. Errors are ignored, because the caller reports the write
    /// error.
    fn discard(&self, name: &OsStr) {
        let _ = self.dir.remove_file(name);
    }

    fn sync(&self) -> Result<()> {
        if self.rules.is_durable {
            self.dir.try_clone()?.into_std_file().sync_all()?;
        }
        Ok(())
    }

    fn try_clone(&self) -> Result<Self> {
        Ok(Self {
            dir: self.dir.try_clone()?,
            ..*self
        })
    }
}

fn temporary_name(writer: u64) -> OsString {
    format!(".mesh30k-{writer:016x}{TEMPORARY_SUFFIX}").into()
}

/// Returns whether a name starts with `.`, as `.ssh` and `..` do.
pub fn is_hidden(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(b".")
}
