//! The directory walker that selects the local files to upload.

use std::collections::BTreeMap;
use std::fs::{self, DirEntry, File};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use mesh30k_files::confined::is_hidden;
use mesh30k_types::blob::{TREE_BYTES_MAX, TreeEntry, check_path};

use super::{file_error, hash_file};
use crate::ClientError;

/// The most that an entry adds to a listing besides its path, in bytes.
const ENTRY_BYTES: usize = 45;
const OWNER_EXECUTES: u32 = 0o100;

/// Which entries of a directory to take.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// Whether to leave out names that start with a dot.
    pub skips_hidden: bool,
    /// Whether symbolic links may lead out of the directory. Links that stay inside are always followed.
    pub follows_links: bool,
    /// The canonical paths of entries to leave out.
    pub excluded: Vec<PathBuf>,
}

/// A local file, or an empty directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalEntry {
    File(PathBuf),
    Directory,
}

/// Local entries by their path in a tree.
pub type LocalTree = BTreeMap<String, LocalEntry>;

/// The selected contents of a local directory.
#[derive(Debug, Default)]
pub struct Directory {
    pub entries: LocalTree,
    /// What was left out because it, or the target of its link, is hidden.
    pub hidden: Vec<PathBuf>,
    /// What was left out because of [`Selection::excluded`].
    pub excluded: Vec<PathBuf>,
}

impl Directory {
    /// Lists a directory and its subdirectories, without reading any file.
    ///
    /// # Errors
    /// Fails for a special file, a name that is not UTF-8, and a link that is broken, circular or not allowed.
    pub fn read(path: &Path, selection: &Selection) -> Result<Self, ClientError> {
        let root = fs::canonicalize(path).map_err(file_error(path))?;
        let mut walk = Walk { selection, root: &root, ancestors: Vec::new(), found: Self::default(), listing_bytes: 0 };
        walk.visit(path, &root, "")?;
        Ok(walk.found)
    }
}

impl LocalEntry {
    pub(super) fn hash(&self) -> Result<TreeEntry, ClientError> {
        let Self::File(path) = self else { return Ok(TreeEntry::Directory) };
        let file = File::open(path).map_err(file_error(path))?;
        let mode = file.metadata().map_err(file_error(path))?.permissions().mode();
        let content = hash_file(file).map_err(file_error(path))?;
        Ok(TreeEntry::of_file(content, mode & OWNER_EXECUTES != 0))
    }
}

/// A depth-first traversal. The limits on the length of a path and the size of the listing bound it.
struct Walk<'a> {
    selection: &'a Selection,
    root: &'a Path,
    /// The canonical paths of the directories that are being visited.
    ancestors: Vec<PathBuf>,
    found: Directory,
    listing_bytes: usize,
}

impl Walk<'_> {
    /// Adds the contents of `dir`, whose names in the listing start with `prefix`.
    fn visit(&mut self, dir: &Path, canonical: &Path, prefix: &str) -> Result<(), ClientError> {
        let mut children: Vec<_> = fs::read_dir(dir).and_then(Iterator::collect).map_err(file_error(dir))?;
        children.sort_by_cached_key(DirEntry::file_name);
        self.ancestors.push(canonical.to_owned());
        for child in children {
            let Some(target) = self.select(&child, canonical)? else { continue };
            let path = child.path();
            let name = child.file_name().into_string();
            let name = name.map_err(|_| file_error(&path)("the name is not valid UTF-8; rename the file"))?;
            self.add(path, &target, format!("{prefix}{name}"))?;
        }
        self.ancestors.pop();
        Ok(())
    }

    /// Returns the canonical path of an entry of the canonical directory `parent`, or `None` if it is left out.
    fn select(&mut self, child: &DirEntry, parent: &Path) -> Result<Option<PathBuf>, ClientError> {
        let path = child.path();
        if self.selection.skips_hidden && is_hidden(&child.file_name()) {
            self.found.hidden.push(path);
            return Ok(None);
        }
        let is_link = child.file_type().map_err(file_error(&path))?.is_symlink();
        let target =
            if is_link { fs::canonicalize(&path).map_err(file_error(&path))? } else { parent.join(child.file_name()) };
        if self.selection.excluded.contains(&target) {
            self.found.excluded.push(path);
            return Ok(None);
        }
        if !self.selection.follows_links {
            let inner = target.strip_prefix(self.root).map_err(|_| {
                file_error(&path)(
                    "the symbolic link leads out of the directory; replace it with a copy, or give `mesh30k run` the \
                     option --follow-links",
                )
            })?;
            if self.selection.skips_hidden && inner.iter().any(is_hidden) {
                self.found.hidden.push(path);
                return Ok(None);
            }
        }
        if self.ancestors.iter().any(|ancestor| ancestor.starts_with(&target)) {
            return Err(file_error(&path)("the symbolic link leads to a directory that contains it; remove it"));
        }
        Ok(Some(target))
    }

    fn add(&mut self, path: PathBuf, target: &Path, name: String) -> Result<(), ClientError> {
        check_path(&name).map_err(file_error(&path))?;
        self.listing_bytes += name.len() + ENTRY_BYTES;
        if self.listing_bytes > TREE_BYTES_MAX {
            let limit = format!("too many files: the listing exceeds {TREE_BYTES_MAX} bytes; store an archive instead");
            return Err(file_error(self.root)(limit));
        }
        let kind = fs::metadata(target).map_err(file_error(&path))?.file_type();
        if kind.is_file() {
            self.found.entries.insert(name, LocalEntry::File(path));
        } else if kind.is_dir() {
            let known = self.found.entries.len();
            self.visit(&path, target, &format!("{name}/"))?;
            if self.found.entries.len() == known {
                self.found.entries.insert(name, LocalEntry::Directory);
            }
        } else {
            return Err(file_error(&path)("sockets, pipes and devices cannot be stored; move it out of the directory"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt as _;
    use std::os::unix::fs::symlink;
    use std::os::unix::net::UnixListener;

    use mesh30k_types::blob::BlobRef;

    use super::*;

    fn with_files(names: &[&str]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for path in names.iter().map(|name| dir.path().join(name)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        dir
    }

    #[test]
    fn hidden_and_excluded_entries_are_reported() {
        let dir = with_files(&["a", ".env", "b/.git/config", "results/old"]);
        symlink(".env", dir.path().join("alias")).unwrap();
        let excluded = vec![dir.path().join("results").canonicalize().unwrap()];
        let selection = Selection { skips_hidden: true, follows_links: false, excluded };
        let found = Directory::read(dir.path(), &selection).unwrap();
        assert_eq!(found.entries.keys().collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(found.hidden, [".env", "alias", "b/.git"].map(|name| dir.path().join(name)));
        assert_eq!(found.excluded, [dir.path().join("results")]);
    }

    #[test]
    fn outer_links_are_followed_on_request_but_not_in_a_loop() {
        let dir = with_files(&["samples/a", "store/b"]);
        symlink("../store", dir.path().join("samples/link")).unwrap();
        let selection = Selection { follows_links: true, ..Selection::default() };
        let read = || Directory::read(&dir.path().join("samples"), &selection);
        assert_eq!(read().unwrap().entries.keys().collect::<Vec<_>>(), ["a", "link/b"]);
        symlink("../samples", dir.path().join("store/back")).unwrap();
        assert!(read().unwrap_err().to_string().contains("back: the symbolic link leads to a directory that"));
    }

    #[test]
    fn executable_bit_is_kept() {
        let dir = with_files(&["script"]);
        let path = dir.path().join("script");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o700)).unwrap();
        assert_eq!(LocalEntry::File(path).hash().unwrap(), TreeEntry::Executable(BlobRef::of(b"")));
    }

    #[test]
    fn lists_files_empty_directories_and_the_targets_of_inner_links() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("a/empty")).unwrap();
        fs::write(dir.path().join("a/file"), "rain").unwrap();
        symlink("a", dir.path().join("b")).unwrap();
        let found = Directory::read(dir.path(), &Selection::default()).unwrap();
        let file = TreeEntry::File(BlobRef::of(b"rain"));
        let empty = TreeEntry::Directory;
        let entries: Vec<_> =
            found.entries.iter().map(|(name, entry)| (name.as_str(), entry.hash().unwrap())).collect();
        assert_eq!(entries, [("a/empty", empty), ("a/file", file), ("b/empty", empty), ("b/file", file)]);
    }

    #[test]
    fn refuses_what_a_listing_cannot_hold() {
        let error = |create: &dyn Fn(&Path)| {
            let dir = tempfile::tempdir().unwrap();
            create(&dir.path().join("entry"));
            Directory::read(dir.path(), &Selection::default()).unwrap_err().to_string()
        };
        assert!(error(&|path| symlink("..", path).unwrap()).contains("entry: the symbolic link leads out"));
        assert!(error(&|path| symlink(".", path).unwrap()).contains("a directory that contains it"));
        assert!(error(&|path| symlink("nothing", path).unwrap()).contains("entry: No such file"));
        assert!(error(&|path| drop(UnixListener::bind(path).unwrap())).contains("sockets"));
        if cfg!(target_os = "linux") {
            let create = |path: &Path| fs::write(path.with_file_name(OsStr::from_bytes(b"\xff")), "").unwrap();
            assert!(error(&create).contains("not valid UTF-8"));
        }
    }
}
