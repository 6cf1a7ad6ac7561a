//! A plan's folder: the only part of the file system that the plan can read and write.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use mesh30k_types::blob::check_path;
use mesh30k_types::failure::Failure;
use rustix::fs::{self as at, Access, AtFlags, FileType, Mode, OFlags};
use rustix::io::Errno;

use crate::services::Services;

/// The directory of the folders that the node creates for plans, in the data directory.
pub(crate) const FOLDERS_DIR: &str = "plans/folders";
/// Maximum number of entries of a directory that a plan reads, including those of its subdirectories.
const ENTRIES_MAX: usize = 100_000;
/// Maximum nesting of such a directory.
const DEPTH_MAX: usize = 64;
/// `NONBLOCK` prevents a hang if a file is replaced with a named pipe just before it is opened.
const READ: OFlags = OFlags::RDONLY.union(OFlags::NOFOLLOW).union(OFlags::NONBLOCK).union(OFlags::CLOEXEC);

/// An open folder. All methods block, and all errors are complete messages.
///
/// Each name of a path is opened relative to its open parent, so a concurrent rename or a new symbolic link cannot
/// redirect an access. Absolute paths, `..`, hidden names, symbolic links, special files and the node's data directory
/// are refused.
pub(crate) struct Folder {
    root: File,
    path: PathBuf,
    /// The device and inode of the node's data directory.
    data_dir: (u64, u64),
}

/// A file or a directory in a [`Folder`].
pub(crate) enum Entry {
    File(File),
    Directory(File),
}

impl Folder {
    /// Opens the folder at `path`, which must be the result of [`Self::resolve`].
    pub(crate) fn open(services: &Services, path: &Path) -> Result<Self, Failure> {
        Self::open_outside(&services.data_dir, path)
    }

    /// Returns the absolute path of a folder without symbolic links.
    pub(crate) fn resolve(path: &Path) -> Result<PathBuf, Failure> {
        if !path.is_absolute() {
            return Err(Failure::invalid(format!("the plan's folder {path:?} is not an absolute path")));
        }
        path.canonicalize().map_err(|error| inaccessible("open", path, &error))
    }

    fn open_outside(data_dir: &Path, path: &Path) -> Result<Self, Failure> {
        let failed = |error: io::Error| inaccessible("open", path, &error);
        let root = File::from(at::open(path, READ | OFlags::DIRECTORY, Mode::empty()).map_err(|it| failed(it.into()))?);
        let identity = |metadata: std::fs::Metadata| (metadata.dev(), metadata.ino());
        if Self::resolve(path)? != path || root.metadata().map(identity).ok() != path.metadata().map(identity).ok() {
            return Err(Failure::invalid(format!(
                "the plan's folder {path:?} now leads through a symbolic link; submit the plan again"
            )));
        }
        let data_dir = data_dir.canonicalize().map_err(failed)?;
        if path.starts_with(&data_dir) && path.parent() != Some(&data_dir.join(FOLDERS_DIR)) {
            return Err(Failure::invalid(format!(
                "{path:?} is in the node's data directory; move the plan to another folder"
            )));
        }
        Ok(Self { root, path: path.to_owned(), data_dir: data_dir.metadata().map(identity).map_err(failed)? })
    }

    /// Fails if the node may not create files in the directory that `path` would be written to.
    pub(crate) fn check_writable(&self, path: &str) -> Result<(), Failure> {
        let mut directory = self.root.try_clone()?;
        for name in path.rsplit_once('/').into_iter().flat_map(|(parents, _)| parents.split('/')) {
            check(name)?;
            let Some(inner) = self.subdirectory(&directory, name, path)? else { break };
            directory = inner;
        }
        at::accessat(&directory, ".", Access::WRITE_OK, AtFlags::empty())
            .map_err(|error| inaccessible("write to", &self.path, &error.into()))
    }

    /// Opens a file, or returns `None` if it does not exist.
    pub(crate) fn read(&self, path: &str) -> Result<Option<File>, Failure> {
        self.entry(path)?.map(|entry| entry.into_file(path)).transpose()
    }

    /// Opens a file or a directory, or returns `None` if it does not exist.
    pub(crate) fn entry(&self, path: &str) -> Result<Option<Entry>, Failure> {
        let Some((parent, name)) = self.parent(path, false)? else { return Ok(None) };
        self.child(&parent, name, path)
    }

    /// Calls `visit` for each file below the open directory `path`, with its path in that directory. Hidden names are
    /// left out.
    pub(crate) fn walk(
        &self,
        directory: &File,
        path: &str,
        visit: &mut dyn FnMut(&str, File) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut visit = |file_path: &str, file| visit(file_path.get(path.len() + 1..).unwrap_or_default(), file);
        self.walk_below(directory, path, &mut 0, &mut visit)
    }

    fn walk_below(
        &self,
        directory: &File,
        path: &str,
        entries: &mut usize,
        visit: &mut dyn FnMut(&str, File) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let failed = |error: Errno| Failure::internal(format!("cannot list {path:?}: {error}"));
        for entry in at::Dir::read_from(directory).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            if entry.file_name().to_bytes().starts_with(b".") {
                continue;
            }
            let name = entry
                .file_name()
                .to_str()
                .map_err(|_| Failure::invalid(format!("a name in {path:?} is not UTF-8; rename it")))?;
            let path = format!("{path}/{name}");
            *entries += 1;
            if *entries > ENTRIES_MAX || path.matches('/').count() > DEPTH_MAX {
                return Err(Failure::invalid(format!(
                    "{path:?} exceeds a directory's limit of {ENTRIES_MAX} entries or {DEPTH_MAX} levels"
                )));
            }
            match self.child(directory, name, &path)? {
                Some(Entry::File(file)) => visit(&path, file)?,
                Some(Entry::Directory(inner)) => self.walk_below(&inner, &path, entries, visit)?,
                None => {}
            }
        }
        Ok(())
    }

    /// Writes a file atomically and durably, and creates its directories. A replaced file keeps its permissions.
    pub(crate) fn replace(&self, path: &str, content: &mut dyn Read) -> Result<(), Failure> {
        let (parent, name) = self
            .parent(path, true)?
            .ok_or_else(|| Failure::invalid(format!("the directory of {path:?} was removed")))?;
        let old = self.child(&parent, name, path)?.map(|entry| entry.into_file(path)).transpose()?;
        let temporary =
            format!(".mesh30k-{:016x}.part", getrandom::u64().map_err(|error| Failure::internal(error.to_string()))?);
        let mut write = || {
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let mut file = File::from(at::openat(&parent, &temporary, flags, Mode::from_raw_mode(0o666))?);
            if let Some(old) = &old {
                file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(old.metadata()?.mode() & 0o777))?;
            }
            io::copy(content, &mut file)?;
            file.sync_all()?;
            at::renameat(&parent, &temporary, &parent, name)?;
            parent.sync_all()
        };
        write().map_err(|error| {
            at::unlinkat(&parent, &temporary, AtFlags::empty()).unwrap_or_default();
            Failure::internal(format!("cannot write {path:?}: {error}"))
        })
    }

    /// Returns the directory that contains `path`, and the last name of `path`.
    fn parent<'a>(&self, path: &'a str, creates: bool) -> Result<Option<(File, &'a str)>, Failure> {
        check(path)?;
        let mut directory = self.root.try_clone()?;
        let mut rest = path;
        while let Some((name, below)) = rest.split_once('/') {
            if creates {
                match at::mkdirat(&directory, name, Mode::from_raw_mode(0o777)) {
                    Err(Errno::EXIST) => Ok(()),
                    made => made.and_then(|()| at::fsync(&directory)),
                }
                .map_err(|error| Failure::internal(format!("cannot create the directory of {path:?}: {error}")))?;
            }
            let Some(inner) = self.subdirectory(&directory, name, path)? else { return Ok(None) };
            (directory, rest) = (inner, below);
        }
        Ok(Some((directory, rest)))
    }

    fn subdirectory(&self, directory: &File, name: &str, path: &str) -> Result<Option<File>, Failure> {
        match self.child(directory, name, path)? {
            Some(Entry::File(_)) => {
                Err(Failure::invalid(format!("cannot use {path:?}: {name:?} is a file, not a directory")))
            }
            Some(Entry::Directory(inner)) => Ok(Some(inner)),
            None => Ok(None),
        }
    }

    /// Opens one name of `path`.
    fn child(&self, directory: &File, name: &str, path: &str) -> Result<Option<Entry>, Failure> {
        let refused = |reason: &str| Failure::invalid(format!("cannot use {path:?}: {name:?} is {reason}"));
        let failed = |error: io::Error| Failure::internal(format!("cannot open {path:?}: {error}"));
        // Opening a device can have an effect, so the type is checked first, and again afterwards.
        match at::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW).map(|it| FileType::from_raw_mode(it.st_mode)) {
            Ok(FileType::RegularFile | FileType::Directory) => {}
            Ok(FileType::Symlink) => return Err(refused("a symbolic link; copy its target into the plan's folder")),
            Ok(_) => return Err(refused("not a regular file or a directory")),
            Err(Errno::NOENT) => return Ok(None),
            Err(error) => return Err(failed(error.into())),
        }
        let file = File::from(at::openat(directory, name, READ, Mode::empty()).map_err(|it| failed(it.into()))?);
        match file.metadata().map_err(failed)? {
            it if (it.dev(), it.ino()) == self.data_dir => Err(refused("the node's data directory")),
            it if it.is_dir() => Ok(Some(Entry::Directory(file))),
            it if it.is_file() => Ok(Some(Entry::File(file))),
            _ => Err(refused("not a regular file or a directory")),
        }
    }
}

impl Entry {
    fn into_file(self, path: &str) -> Result<File, Failure> {
        if let Self::File(file) = self {
            Ok(file)
        } else {
            Err(Failure::invalid(format!("{path:?} is a directory, not a file")))
        }
    }
}

/// Fails unless `path` is relative and has no `..`, hidden name or control character.
pub(crate) fn check(path: &str) -> Result<(), Failure> {
    check_path(path).map_err(|error| Failure::invalid(error.to_string()))?;
    if path.contains(char::is_control) || path.split('/').any(|name| name.starts_with('.')) {
        return Err(Failure::invalid(format!(
            "invalid path {path:?}: a plan cannot use hidden names or control characters"
        )));
    }
    Ok(())
}

fn inaccessible(verb: &str, folder: &Path, error: &io::Error) -> Failure {
    Failure::invalid(format!(
        "the node cannot {verb} the plan's folder {folder:?}: {error}. The folder must be on the node's machine, and \
         open to the node's user. The packaged systemd units hide most folders: run `systemctl [--user] edit mesh30k`, \
         add `ProtectHome=tmpfs` and `BindPaths={folder:?}` under `[Service]`, and restart the node"
    ))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    /// Returns a directory with a secret, and a folder in it that contains the data directory.
    fn scene() -> (tempfile::TempDir, Folder) {
        let outside = tempfile::tempdir().unwrap();
        let path = outside.path().canonicalize().unwrap().join("folder");
        fs::create_dir_all(path.join("data/keys")).unwrap();
        fs::write(path.join("../secret"), "secret").unwrap();
        (outside, Folder::open_outside(&path.join("data"), &path).unwrap())
    }

    #[test]
    fn no_path_leaves_the_folder() {
        let (outside, folder) = scene();
        symlink("../secret", folder.path.join("link")).unwrap();
        symlink("..", folder.path.join("up")).unwrap();
        let _socket = std::os::unix::net::UnixListener::bind(folder.path.join("socket")).unwrap();
        let absolute = outside.path().join("secret").display().to_string();
        let paths =
            ["../secret", "link", "up/secret", "up/new/x", "socket", "data/keys/x", ".git/config", "a/../b", ""];
        for path in paths.into_iter().chain([absolute.as_str()]) {
            assert!(folder.read(path).is_err() && folder.replace(path, &mut &b"x"[..]).is_err(), "{path}");
        }
        assert_eq!(fs::read_to_string(absolute).unwrap(), "secret");
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 2);
        for path in ["data", "data/keys", "up", "up/folder"] {
            assert!(Folder::open_outside(&folder.path.join("data"), &folder.path.join(path)).is_err(), "{path}");
        }
    }

    #[test]
    fn written_files_keep_permissions_and_walk_skips_hidden_names() {
        let (_outside, folder) = scene();
        assert!(folder.read("a/b/c").unwrap().is_none());
        folder.replace("a/b/c", &mut &b"old"[..]).unwrap();
        fs::set_permissions(folder.path.join("a/b/c"), fs::Permissions::from_mode(0o600)).unwrap();
        folder.replace("a/b/c", &mut &b"new"[..]).unwrap();
        fs::write(folder.path.join("a/.env"), "secret").unwrap();
        let (Some(Entry::Directory(directory)), mut found) = (folder.entry("a").unwrap(), Vec::new()) else { panic!() };
        let mut visit = |path: &str, file: File| {
            found.push((path.to_owned(), file.metadata().unwrap().mode() & 0o777, io::read_to_string(file).unwrap()));
            Ok(())
        };
        folder.walk(&directory, "a", &mut visit).unwrap();
        assert_eq!(found, [("b/c".to_owned(), 0o600, "new".to_owned())]);
    }
}
