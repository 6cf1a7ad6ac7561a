//! Atomic and durable file writes.
//!
//! A file that is written in place is left incomplete by a crash or a full disk. [`AtomicFile`]
//! writes to a temporary file in the target's directory, syncs it, gives it the target's name and
//! syncs the directory. A reader therefore sees the old content or the new content, and a failed
//! write leaves nothing behind.
//!
//! Use [`replace`] or [`create`] for content that is in memory. Only a crash can leave a temporary
//! file; its name ends in [`TEMPORARY_SUFFIX`].
//!
//! Use [`set_aside`] for data that cannot be read, instead of deleting or replacing it.
//!
//! Use a [`confined`] directory for untrusted paths. [`project`] says which directories another
//! machine's files may enter, and [`version`] whether a file has changed.

mod aside;
pub mod confined;
pub mod project;
pub mod secret_names;
pub mod spare;
pub mod version;

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

pub use self::aside::{DAMAGED_SUFFIX, set_aside};

/// Suffix of temporary files. Code that lists a directory must skip them.
pub const TEMPORARY_SUFFIX: &str = ".part";

/// Who may read a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Only its owner (mode 0600).
    Owner,
    /// Everyone whom the umask allows. A replaced file keeps its permissions.
    Shared,
}

/// A file that gets its name only when it is complete. Dropping it discards the content.
#[derive(Debug)]
pub struct AtomicFile {
    temporary: NamedTempFile,
    path: PathBuf,
}

impl AtomicFile {
    /// Starts writing the file at `path`. If `path` is a symbolic link, the file that it points to
    /// is written.
    pub fn begin(path: &Path, access: Access) -> io::Result<Self> {
        let path = path.canonicalize().or_else(|_| std::path::absolute(path))?;
        let permissions = match access {
            Access::Owner => Permissions::from_mode(0o600),
            Access::Shared => {
                fs::metadata(&path).map_or(Permissions::from_mode(0o666), |old| old.permissions())
            }
        };
        let mut builder = tempfile::Builder::new();
        builder
            .prefix(".mesh30k-")
            .suffix(TEMPORARY_SUFFIX)
            .permissions(permissions);
        Ok(Self {
            temporary: builder.tempfile_in(directory_of(&path))?,
            path,
        })
    }

    /// Returns the file to write to.
    pub fn file(&self) -> &File {
        self.temporary.as_file()
    }

    /// Completes the file, replacing any file of that name.
    ///
    /// # Errors
    /// The file cannot be synced or renamed.
    pub fn replace(self) -> io::Result<()> {
        self.file().sync_all()?;
        self.temporary.persist(&self.path)?;
        File::open(directory_of(&self.path))?.sync_all()
    }

    /// Like [`Self::replace`], but does not wait for the disk. A power loss may damage the file, so
    /// use it only for a cache with a checksum.
    ///
    /// # Errors
    /// The file cannot be renamed.
    pub fn replace_unsynced(self) -> io::Result<()> {
        self.temporary.persist(&self.path)?;
        Ok(())
    }

    /// Completes the file, unless a file of that name exists.
    ///
    /// # Errors
    /// [`io::ErrorKind::AlreadyExists`], or as for [`Self::replace`].
    pub fn create(self) -> io::Result<()> {
        self.file().sync_all()?;
        self.temporary.persist_noclobber(&self.path)?;
        let synced =
            File::open(directory_of(&self.path)).and_then(|directory| directory.sync_all());
        // The caller takes an error to mean that the file does not exist.
        synced.inspect_err(|_| drop(fs::remove_file(&self.path)))
    }

    fn with(path: &Path, bytes: &[u8], access: Access) -> io::Result<Self> {
        let atomic = Self::begin(path, access)?;
        atomic.file().write_all(bytes)?;
        Ok(atomic)
    }
}

/// Writes a file, replacing any file of that name. Also updates its [`spare`] copy, if it has one.
pub fn replace(path: &Path, bytes: &[u8], access: Access) -> io::Result<()> {
    let atomic = AtomicFile::with(path, bytes, access)?;
    spare::store(path, bytes)?;
    atomic.replace()
}

/// Deletes a file durably, and its [`spare`] copy if it has one.
pub fn remove(path: &Path) -> io::Result<()> {
    spare::discard(path)?;
    fs::remove_file(path)?;
    File::open(path.with_file_name("."))?.sync_all()
}

/// Turns [`io::ErrorKind::NotFound`] into `None`.
pub fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Writes a new file. Of several concurrent writers, exactly one succeeds.
///
/// # Errors
/// [`io::ErrorKind::AlreadyExists`], or the file cannot be written.
pub fn create(path: &Path, bytes: &[u8], access: Access) -> io::Result<()> {
    AtomicFile::with(path, bytes, access)?.create()
}

fn directory_of(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_writes_leave_only_the_old_content() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("file");
        drop(AtomicFile::with(&path, b"abandoned", Access::Shared).unwrap());
        assert_eq!(home.path().read_dir().unwrap().count(), 0);
        create(&path, b"old", Access::Shared).unwrap();
        drop(AtomicFile::with(&path, b"abandoned", Access::Shared).unwrap());
        assert_eq!(
            create(&path, b"new", Access::Shared).unwrap_err().kind(),
            io::ErrorKind::AlreadyExists
        );
        assert_eq!(
            (
                fs::read(&path).unwrap(),
                home.path().read_dir().unwrap().count()
            ),
            (b"old".to_vec(), 1)
        );
    }

    #[test]
    fn replacing_keeps_links_and_permissions() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("file");
        let link = home.path().join("link");
        create(&path, b"old", Access::Owner).unwrap();
        std::os::unix::fs::symlink(&path, &link).unwrap();
        replace(&link, b"new", Access::Shared).unwrap();
        assert!(link.is_symlink());
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
    }
}
