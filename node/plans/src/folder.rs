//! A plan's folder: the only part of the file system that the plan can read and write.

mod undo;

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

pub(crate) use mesh30k_platform::files::confined::Entry;
use mesh30k_platform::files::confined::{ConfinedDir, ConfinedError, Rules, is_hidden};
use mesh30k_types::blob::check_path;
use mesh30k_types::failure::Failure;

pub(crate) use self::undo::{Undone, content_of};
use crate::services::Services;

/// The directory of the folders that the node creates for plans, in the data directory.
pub(crate) const FOLDERS_DIR: &str = "plans/folders";
/// Maximum number of entries of a directory that a plan reads, including those of its
/// subdirectories.
const ENTRIES_MAX: usize = 100_000;
/// Maximum nesting of such a directory.
const DEPTH_MAX: usize = 64;
/// A run records that a file was written, so the write must survive a crash.
const RULES: Rules = Rules {
    allows_hidden: false,
    is_durable: true,
};

/// Receives a file and its path.
type Visitor<'a> = dyn FnMut(&str, File) -> Result<(), Failure> + 'a;

/// An open folder. All methods block.
///
/// Absolute paths, `..`, hidden names, symbolic links, special files and the node's data directory
/// are refused.
pub(crate) struct Folder {
    root: ConfinedDir,
    path: PathBuf,
}

impl Folder {
    /// Opens the folder at `path`, which must be the result of [`Self::resolve`] or a name in
    /// [`FOLDERS_DIR`].
    pub(crate) fn open(services: &Services, path: &Path) -> Result<Self, Failure> {
        Self::open_outside(&services.data_dir, path)
    }

    /// Returns the absolute path of a folder without symbolic links.
    pub(crate) fn resolve(path: &Path) -> Result<PathBuf, Failure> {
        if !path.is_absolute() {
            return Err(Failure::invalid(format!(
                "the plan's folder {path:?} is not an absolute path"
            )));
        }
        path.canonicalize()
            .map_err(|error| inaccessible("open", path, &error))
    }

    fn open_outside(data_dir: &Path, path: &Path) -> Result<Self, Failure> {
        let data_dir = data_dir
            .canonicalize()
            .map_err(|error| inaccessible("open", path, &error))?;
        let absolute = if path.is_absolute() {
            path.to_owned()
        } else {
            Self::resolve(&data_dir.join(FOLDERS_DIR))?.join(path)
        };
        let path = absolute.as_path();

        if path.starts_with(&data_dir) && path.parent() != Some(&data_dir.join(FOLDERS_DIR)) {
            let detail = format!(
                "{path:?} is in the node's data directory; move the plan to another folder"
            );
            return Err(Failure::invalid(detail));
        }

        match ConfinedDir::open_canonical(path, RULES).and_then(|root| root.excluding(&data_dir)) {
            Ok(root) => Ok(Self {
                root,
                path: path.to_owned(),
            }),
            Err(ConfinedError::Io(error)) => Err(inaccessible("open", path, &error)),
            Err(refusal) => Err(Failure::invalid(format!(
                "cannot use {path:?}: {refusal}; submit the plan again"
            ))),
        }
    }

    /// Returns the absolute path.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Fails if the node may not create files in the directory that `path` would be written to.
    pub(crate) fn check_writable(&self, path: &str) -> Result<(), Failure> {
        let directory = path.rsplit_once('/').map(|(directory, _)| directory);
        if let Some(directory) = directory {
            check(directory)?;
        }
        self.root
            .check_writable(directory.unwrap_or("").as_ref())
            .map_err(|error| match error {
                ConfinedError::Io(error) => inaccessible("write to", &self.path, &error),
                refusal => failure("write", path, refusal),
            })
    }

    /// Opens a file, or returns `None` if it does not exist.
    pub(crate) fn read(&self, path: &str) -> Result<Option<File>, Failure> {
        check(path)?;
        if_exists(path, self.root.file(path.as_ref()))
    }

    /// Opens a file or a directory, or returns `None` if it does not exist.
    pub(crate) fn entry(&self, path: &str) -> Result<Option<Entry>, Failure> {
        check(path)?;
        if_exists(path, self.root.entry(path.as_ref()))
    }

    /// Writes a file atomically and durably, and creates its directories. A replaced file keeps its
    /// permissions.
    pub(crate) fn replace(&self, path: &str, content: &mut dyn Read) -> Result<(), Failure> {
        check(path)?;
        let written = self
            .root
            .replace(path.as_ref(), |file| io::copy(content, file).map(drop));
        written.map_err(|error| failure("write", path, error))
    }
}

/// Calls `visit` for each file below the open directory `path`, with its path in that directory.
/// Hidden names are left out.
pub(crate) fn walk(
    directory: &ConfinedDir,
    path: &str,
    visit: &mut Visitor,
) -> Result<(), Failure> {
    let mut visit =
        |file_path: &str, file| visit(file_path.get(path.len() + 1..).unwrap_or_default(), file);
    walk_below(directory, path, &mut 0, &mut visit)
}

fn walk_below(
    directory: &ConfinedDir,
    path: &str,
    entries: &mut usize,
    visit: &mut Visitor,
) -> Result<(), Failure> {
    let unlisted = |error| failure("list", path, error);
    for name in directory.names().map_err(unlisted)? {
        let Ok(name) = name.map_err(unlisted)?.into_string() else {
            return Err(Failure::invalid(format!(
                "a name in {path:?} is not UTF-8; rename it"
            )));
        };

        let path = format!("{path}/{name}");
        *entries += 1;
        if *entries > ENTRIES_MAX || path.matches('/').count() > DEPTH_MAX {
            let detail = format!(
                "{path:?} exceeds a directory's limit of {ENTRIES_MAX} entries or {DEPTH_MAX} \
                 levels"
            );
            return Err(Failure::invalid(detail));
        }

        match if_exists(&path, directory.entry(name.as_ref()))? {
            Some(Entry::File(file)) => visit(&path, file)?,
            Some(Entry::Directory(inner)) => walk_below(&inner, &path, entries, visit)?,
            None => {}
        }
    }
    Ok(())
}

/// Fails unless `path` is relative and has no `..`, hidden name or control character.
pub(crate) fn check(path: &str) -> Result<(), Failure> {
    check_path(path).map_err(|error| Failure::invalid(error.to_string()))?;
    if path.contains(char::is_control) || Path::new(path).iter().any(is_hidden) {
        let detail =
            format!("invalid path {path:?}: a plan cannot use hidden names or control characters");
        return Err(Failure::invalid(detail));
    }
    Ok(())
}

fn if_exists<T>(path: &str, opened: Result<T, ConfinedError>) -> Result<Option<T>, Failure> {
    match opened {
        Ok(entry) => Ok(Some(entry)),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(failure("open", path, error)),
    }
}

fn failure(verb: &str, path: &str, error: ConfinedError) -> Failure {
    let cause = match error {
        ConfinedError::Io(error) => Failure::internal(error.to_string()),
        ConfinedError::Excluded(name) => {
            Failure::invalid(format!("{name:?} is the node's data directory"))
        }
        ConfinedError::Symlink(_) => {
            Failure::invalid(format!("{error}; copy its target into the plan's folder"))
        }
        _ => Failure::invalid(error.to_string()),
    };
    cause.context(format_args!("cannot {verb} {path:?}"))
}

fn inaccessible(verb: &str, folder: &Path, error: &io::Error) -> Failure {
    Failure::invalid(format!(
        "the node cannot {verb} the plan's folder {folder:?}: {error}. The folder must be on the \
         node's machine, and open to the node's user. The packaged systemd units hide most \
         folders: run `systemctl [--user] edit mesh30k`, add `ProtectHome=tmpfs` and \
         `BindPaths={folder:?}` under `[Service]`, and restart the node"
    ))
}

#[cfg(test)]
pub(crate) mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};

    use super::*;

    /// Returns a directory with a secret, and a folder in it that contains the data directory.
    pub(crate) fn scene() -> (tempfile::TempDir, Folder) {
        let outside = tempfile::tempdir().unwrap();
        let path = outside.path().canonicalize().unwrap().join("folder");
        fs::create_dir_all(path.join("data/keys")).unwrap();
        fs::write(path.join("../secret"), "secret").unwrap();
        (
            outside,
            Folder::open_outside(&path.join("data"), &path).unwrap(),
        )
    }

    #[test]
    fn no_path_leaves_the_folder() {
        let (outside, folder) = scene();
        symlink("../secret", folder.path.join("link")).unwrap();
        symlink("..", folder.path.join("up")).unwrap();
        let _socket = std::os::unix::net::UnixListener::bind(folder.path.join("socket")).unwrap();
        let absolute = outside.path().join("secret").display().to_string();
        let paths = [
            "../secret",
            "link",
            "up/secret",
            "up/new/x",
            "socket",
            "data/keys/x",
            ".git/config",
            "a/../b",
            "",
        ];
        for path in paths.into_iter().chain([absolute.as_str()]) {
            assert!(
                folder.read(path).is_err() && folder.replace(path, &mut &b"x"[..]).is_err(),
                "{path}"
            );
        }
        assert_eq!(fs::read_to_string(absolute).unwrap(), "secret");
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 2);
        for path in ["data", "data/keys", "up", "up/folder"] {
            assert!(
                Folder::open_outside(&folder.path.join("data"), &folder.path.join(path)).is_err(),
                "{path}"
            );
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
        let Some(Entry::Directory(directory)) = folder.entry("a").unwrap() else {
            panic!()
        };
        let mut found = Vec::new();
        let mut visit = |path: &str, file: File| {
            found.push((
                path.to_owned(),
                file.metadata().unwrap().mode() & 0o777,
                io::read_to_string(file).unwrap(),
            ));
            Ok(())
        };
        walk(&directory, "a", &mut visit).unwrap();
        assert_eq!(found, [("b/c".to_owned(), 0o600, "new".to_owned())]);
    }

    #[test]
    fn name_refers_to_a_folder_in_the_data_directory() {
        let data = tempfile::tempdir().unwrap();
        let path = data.path().join(FOLDERS_DIR).join("a");
        fs::create_dir_all(&path).unwrap();
        fs::write(path.join("file"), "").unwrap();
        assert!(
            Folder::open_outside(data.path(), Path::new("a"))
                .unwrap()
                .read("file")
                .unwrap()
                .is_some()
        );
        assert!(Folder::open_outside(data.path(), Path::new("../..")).is_err());
    }
}
