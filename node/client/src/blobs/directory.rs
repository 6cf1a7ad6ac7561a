//! Turns a local directory into a listing and a set of files to upload.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use mesh30k_types::blob::{BlobRef, TREE_BYTES_MAX, Tree, TreeEntry, check_path};

use super::{file_error, hash_file};
use crate::ClientError;

/// The most that an entry adds to a listing besides its path, in bytes.
const ENTRY_BYTES: usize = 45;

/// A hashed directory.
#[derive(Debug)]
pub(super) struct Directory {
    /// The encoded [`Tree`].
    pub(super) listing: Vec<u8>,
    /// A local path for each distinct file.
    pub(super) files: BTreeMap<BlobRef, PathBuf>,
}

impl Directory {
    pub(super) fn read(path: &Path) -> Result<Self, ClientError> {
        let root = fs::canonicalize(path).map_err(file_error(path))?;
        let mut walk = Walk { ancestors: vec![root.clone()], root, ..Walk::default() };
        walk.visit(path, "")?;
        Ok(Self { listing: Tree::new(walk.entries).map_err(file_error(path))?.to_bytes(), files: walk.files })
    }
}

/// A depth-first traversal. The limits on the length of a path and the size of the listing bound it.
#[derive(Default)]
struct Walk {
    root: PathBuf,
    /// The canonical paths of the directories that are being visited.
    ancestors: Vec<PathBuf>,
    entries: BTreeMap<String, TreeEntry>,
    files: BTreeMap<BlobRef, PathBuf>,
    listing_bytes: usize,
}

impl Walk {
    /// Adds the contents of `dir`, whose names in the listing start with `prefix`.
    fn visit(&mut self, dir: &Path, prefix: &str) -> Result<(), ClientError> {
        let children: Result<Vec<_>, _> = fs::read_dir(dir).and_then(Iterator::collect);
        for child in children.map_err(file_error(dir))? {
            let path = child.path();
            let name = child.file_name().into_string();
            let name = name.map_err(|_| file_error(&path)("the name is not valid UTF-8; rename the file"))?;
            self.add(&path, format!("{prefix}{name}"))?;
        }
        Ok(())
    }

    fn add(&mut self, path: &Path, name: String) -> Result<(), ClientError> {
        let refuse = |reason: &str| Err(file_error(path)(reason.to_owned()));
        check_path(&name).map_err(file_error(path))?;
        self.listing_bytes += name.len() + ENTRY_BYTES;
        if self.listing_bytes > TREE_BYTES_MAX {
            let limit = format!("too many files: the listing exceeds {TREE_BYTES_MAX} bytes; store an archive instead");
            return Err(file_error(&self.root)(limit));
        }
        let target = fs::canonicalize(path).map_err(file_error(path))?;
        if !target.starts_with(&self.root) {
            return refuse("the symbolic link leads out of the directory; remove it, or replace it with a copy");
        }
        if self.ancestors.contains(&target) {
            return refuse("the symbolic link leads to a directory that contains it; remove it");
        }
        let kind = fs::metadata(&target).map_err(file_error(path))?.file_type();
        if kind.is_file() {
            let blob = File::open(&target).and_then(hash_file).map_err(file_error(path))?;
            self.entries.insert(name, TreeEntry::File(blob));
            self.files.insert(blob, target);
        } else if kind.is_dir() {
            let known = self.entries.len();
            self.ancestors.push(target);
            self.visit(path, &format!("{name}/"))?;
            self.ancestors.pop();
            if self.entries.len() == known {
                self.entries.insert(name, TreeEntry::Directory);
            }
        } else {
            return refuse("sockets, pipes and devices cannot be stored; move it out of the directory");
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

    use super::*;

    #[test]
    fn lists_files_empty_directories_and_the_targets_of_inner_links() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("a/empty")).unwrap();
        fs::write(dir.path().join("a/file"), "rain").unwrap();
        symlink("a", dir.path().join("b")).unwrap();
        let Directory { listing, files } = Directory::read(dir.path()).unwrap();
        let file = TreeEntry::File(BlobRef::of(b"rain"));
        let empty = TreeEntry::Directory;
        let tree = Tree::from_bytes(&listing).unwrap();
        let entries: Vec<_> = tree.entries().collect();
        assert_eq!(entries, [("a/empty", empty), ("a/file", file), ("b/empty", empty), ("b/file", file)]);
        assert_eq!(files.len(), 1);
    }

    #[test]
    fn refuses_what_a_listing_cannot_hold() {
        let error = |create: &dyn Fn(&Path)| {
            let dir = tempfile::tempdir().unwrap();
            create(&dir.path().join("entry"));
            Directory::read(dir.path()).unwrap_err().to_string()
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
