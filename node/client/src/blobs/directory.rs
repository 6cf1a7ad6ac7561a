//! The directory walker that selects the local files to upload.

use std::collections::BTreeMap;
use std::fs::{self, DirEntry, File, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use mesh30k_platform::files::version::FileVersion;
use mesh30k_types::blob::{
    BlobRef, TREE_BYTES_MAX, TimedEntry, TreeEntry, check_path, is_inner_link,
};

use super::{FileCache, file_error, hash_file};
use crate::ClientError;

/// The most that an entry adds to a listing besides its path, in bytes.
const ENTRY_BYTES: usize = 45;
/// Additional size of an entry that has a modification time, in bytes.
const TIME_BYTES: usize = 9;
const OWNER_EXECUTES: u32 = 0o100;
/// Maximum number of attempts to hash a file that keeps changing.
const READ_ATTEMPTS: u32 = 3;

/// Which entries of a directory to take.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// Whether to list inner links as links, and all directories with their times. Otherwise, links
    /// become copies.
    pub is_exact: bool,
    /// Whether an entry that cannot be listed goes to [`Directory::unsupported`], instead of being
    /// an error.
    pub skips_unsupported: bool,
    /// Whether symbolic links may lead out of the directory. Such a link becomes a copy.
    pub follows_links: bool,
    /// The canonical paths of entries to leave out.
    pub excluded: Vec<PathBuf>,
    /// For the rules that depend on the content of a file.
    pub cache: FileCache,
}

/// A directory entry that is passed to a filter. A link that will be stored as a copy is passed
/// twice: once as the link, and once as its target.
pub struct Candidate<'a> {
    /// The path through which the entry was reached.
    pub path: &'a Path,
    /// The entry's real location: its canonical parent directory joined with its name.
    pub location: &'a Path,
    /// The canonical path of the listed directory.
    pub root: &'a Path,
    pub is_dir: bool,
    /// The metadata of `location` itself, unless it cannot be read.
    pub metadata: Option<&'a Metadata>,
}

/// A local file, directory or symbolic link. Times are in nanoseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalEntry {
    File(PathBuf),
    Directory { modified_ns: Option<i64> },
    Link { target: String, modified_ns: i64 },
}

/// Local entries by their path in a tree.
pub type LocalTree = BTreeMap<String, LocalEntry>;

/// The selected contents of a local directory.
#[derive(Debug, Default)]
pub struct Directory {
    pub entries: LocalTree,
    /// What was left out because of [`Selection::skips_unsupported`], each with the problem.
    pub unsupported: Vec<(PathBuf, String)>,
    /// What was left out because of [`Selection::excluded`].
    pub excluded: Vec<PathBuf>,
}

impl Directory {
    /// Lists a directory and its subdirectories, without reading any file.
    ///
    /// # Errors
    /// Fails for a special file, a name that is not UTF-8, and a link that is broken, circular or
    /// not allowed.
    pub fn read(path: &Path, selection: &Selection) -> Result<Self, ClientError> {
        Self::read_filtered(path, selection, &mut |_| true)
    }

    /// Like [`Self::read`], but only for the entries that `filter` accepts. It never enters a
    /// refused directory.
    ///
    /// # Errors
    /// Same as [`Self::read`].
    pub fn read_filtered(
        path: &Path,
        selection: &Selection,
        filter: &mut dyn FnMut(&Candidate<'_>) -> bool,
    ) -> Result<Self, ClientError> {
        let root = fs::canonicalize(path).map_err(file_error(path))?;
        let mut walk = Walk {
            selection,
            filter,
            root: &root,
            ancestors: Vec::new(),
            directory: Self::default(),
            listing_bytes: 0,
        };
        walk.visit(path, &root, "")?;
        Ok(walk.directory)
    }
}

impl LocalEntry {
    /// Also returns whether this is a file whose path is a symbolic link.
    pub(super) fn hash(&self, cache: &FileCache) -> Result<(TimedEntry, bool), ClientError> {
        let entry = match self {
            Self::File(path) => return hash_unless_cached(path, cache),
            Self::Directory { modified_ns } => (TreeEntry::Directory, *modified_ns),
            Self::Link {
                target,
                modified_ns,
            } => (TreeEntry::Link(target.clone()), Some(*modified_ns)),
        };
        Ok((entry, false))
    }
}

fn hash_unless_cached(path: &Path, cache: &FileCache) -> Result<(TimedEntry, bool), ClientError> {
    let mut metadata = path.symlink_metadata().map_err(file_error(path))?;
    let is_link = metadata.is_symlink();
    if is_link {
        metadata = path.metadata().map_err(file_error(path))?;
    }

    let (content, metadata) = match cache.content(&metadata) {
        Some(content) => (content, metadata),
        None => hash_one_version(path, cache)?,
    };
    let entry = TreeEntry::of_file(content, is_executable(&metadata));
    Ok(((entry, Some(modified_ns(&metadata))), is_link))
}

/// Hashes a file, retrying if it is modified meanwhile. The upload later checks the content against
/// this hash.
fn hash_one_version(path: &Path, cache: &FileCache) -> Result<(BlobRef, Metadata), ClientError> {
    for _ in 0..READ_ATTEMPTS {
        let file = File::open(path).map_err(file_error(path))?;
        let before = file.metadata().map_err(file_error(path))?;
        let content = cache.learn(&file, &before, hash_file);
        let content = content.map_err(file_error(path))?;
        let after = path.metadata().map_err(file_error(path))?;
        if FileVersion::of(&before) == FileVersion::of(&after) {
            return Ok((content, before));
        }
    }

    Err(file_error(path)(
        "the file changed during the upload; wait for the program that writes it, or move the file",
    ))
}

pub(crate) fn is_executable(metadata: &Metadata) -> bool {
    metadata.mode() & OWNER_EXECUTES != 0
}

pub(crate) fn modified_ns(metadata: &Metadata) -> i64 {
    metadata
        .mtime()
        .saturating_mul(1_000_000_000)
        .saturating_add(metadata.mtime_nsec())
}

/// A depth-first traversal. The limits on the length of a path and the size of the listing bound
/// it.
struct Walk<'a> {
    selection: &'a Selection,
    filter: &'a mut dyn FnMut(&Candidate<'_>) -> bool,
    root: &'a Path,
    /// The canonical paths of the directories that are being visited.
    ancestors: Vec<PathBuf>,
    directory: Directory,
    listing_bytes: usize,
}

impl Walk<'_> {
    /// Adds the contents of `dir`, whose names in the listing start with `prefix`.
    fn visit(&mut self, dir: &Path, canonical: &Path, prefix: &str) -> Result<(), ClientError> {
        let mut children: Vec<_> = fs::read_dir(dir)
            .and_then(Iterator::collect)
            .map_err(file_error(dir))?;
        children.sort_by_cached_key(DirEntry::file_name);

        self.ancestors.push(canonical.to_owned());
        for child in children {
            let added = self.add(&child, canonical, prefix);
            if self.listing_bytes > TREE_BYTES_MAX {
                let limit = format!(
                    "too many files: the listing exceeds {TREE_BYTES_MAX} bytes; store an archive \
                     instead"
                );
                return Err(file_error(self.root)(limit));
            }

            match added {
                Err(ClientError::File { path, reason }) if self.selection.skips_unsupported => {
                    self.directory.unsupported.push((path, reason));
                }
                other => other?,
            }
        }

        self.ancestors.pop();
        Ok(())
    }

    /// Adds an entry of the canonical directory `parent`, unless it is left out.
    fn add(&mut self, child: &DirEntry, parent: &Path, prefix: &str) -> Result<(), ClientError> {
        let path = child.path();
        let mut location = parent.join(child.file_name());
        let is_dir = child.file_type().map_err(file_error(&path))?.is_dir();
        let metadata = child.metadata();
        if !self.accepts(&path, &location, is_dir, metadata.as_ref().ok()) {
            return Ok(());
        }

        let name = child.file_name().into_string();
        let name =
            name.map_err(|_| file_error(&path)("the name is not valid UTF-8; rename the file"))?;
        let name = format!("{prefix}{name}");
        check_path(&name).map_err(file_error(&path))?;

        self.listing_bytes += name.len()
            + ENTRY_BYTES
            + if self.selection.is_exact {
                TIME_BYTES
            } else {
                0
            };

        let mut metadata = metadata.map_err(file_error(&path))?;
        if metadata.is_symlink() {
            if let Some(target) = self.preserved_link_target(&location, &name) {
                self.listing_bytes += target.len();
                self.directory.entries.insert(
                    name,
                    LocalEntry::Link {
                        target,
                        modified_ns: modified_ns(&metadata),
                    },
                );
                return Ok(());
            }

            location = self.follow(&path)?;
            metadata = location.metadata().map_err(file_error(&path))?;
            if !self.accepts(&path, &location, metadata.is_dir(), Some(&metadata)) {
                return Ok(());
            }
        }

        if self.selection.excluded.contains(&location) {
            self.directory.excluded.push(path);
            if self.selection.is_exact && metadata.is_dir() {
                self.directory
                    .entries
                    .insert(name, LocalEntry::Directory { modified_ns: None });
            }
        } else if metadata.is_file() {
            self.directory.entries.insert(name, LocalEntry::File(path));
        } else if metadata.is_dir() {
            let entries_before = self.directory.entries.len();
            self.visit(&path, &location, &format!("{name}/"))?;
            if self.selection.is_exact || self.directory.entries.len() == entries_before {
                self.directory.entries.insert(
                    name,
                    LocalEntry::Directory {
                        modified_ns: Some(modified_ns(&metadata)),
                    },
                );
            }
        } else {
            return Err(file_error(&path)(
                "sockets, pipes and devices cannot be stored; move it out of the directory",
            ));
        }
        Ok(())
    }

    fn accepts(
        &mut self,
        path: &Path,
        location: &Path,
        is_dir: bool,
        metadata: Option<&Metadata>,
    ) -> bool {
        (self.filter)(&Candidate {
            path,
            location,
            root: self.root,
            is_dir,
            metadata,
        })
    }

    /// Returns the target that a link has in the listing, or `None` if it cannot stay a link.
    fn preserved_link_target(&self, location: &Path, name: &str) -> Option<String> {
        // Below a link that has become a copy, a relative target would mean something else.
        if !self.selection.is_exact || location != self.root.join(name) {
            return None;
        }

        let written = fs::read_link(location)
            .ok()?
            .into_os_string()
            .into_string()
            .ok();
        let portable = written.filter(|target| is_inner_link(name, target));

        let Ok(target) = fs::canonicalize(location) else {
            return portable;
        };
        let inner = target.strip_prefix(self.root).ok()?;

        // git-annex links point into `.git`, which is not uploaded, so they must become copies.
        if inner.iter().any(|name| name == ".git") {
            return None;
        }
        portable.or_else(|| {
            Some(format!(
                "./{}{}",
                "../".repeat(name.matches('/').count()),
                inner.to_str()?
            ))
        })
    }

    /// Returns the canonical target of a link that becomes a copy.
    fn follow(&self, path: &Path) -> Result<PathBuf, ClientError> {
        let target = fs::canonicalize(path).map_err(file_error(path))?;
        if !self.selection.follows_links
            && !target.starts_with(self.root)
            && !self.selection.excluded.contains(&target)
        {
            return Err(file_error(path)(
                "the symbolic link leads out of the directory; replace it with a copy, or give \
                 `mesh30k run` the option --follow-links",
            ));
        }

        if self
            .ancestors
            .iter()
            .any(|ancestor| ancestor.starts_with(&target))
        {
            return Err(file_error(path)(
                "the symbolic link leads to a directory that contains it; remove it",
            ));
        }
        Ok(target)
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt as _;
    use std::os::unix::fs::{PermissionsExt as _, symlink};
    use std::os::unix::net::UnixListener;

    use super::*;

    fn hashed(local: &LocalEntry) -> TreeEntry {
        let ((entry, _), _) = local.hash(&FileCache::default()).unwrap();
        entry
    }

    fn with_files(names: &[&str]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for path in names.iter().map(|name| dir.path().join(name)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        dir
    }

    #[test]
    fn filtered_and_excluded_entries_are_left_out() {
        let dir = with_files(&["a", ".env", "b/.git/config", "results/old"]);
        symlink(".env", dir.path().join("alias")).unwrap();
        let excluded = vec![dir.path().join("results").canonicalize().unwrap()];
        let selection = Selection {
            excluded,
            ..Selection::default()
        };
        let mut is_visible = |entry: &Candidate<'_>| {
            ![".env", ".git"]
                .iter()
                .any(|name| entry.location.ends_with(name))
        };
        let found = Directory::read_filtered(dir.path(), &selection, &mut is_visible).unwrap();
        assert_eq!(found.entries.keys().collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(found.excluded, [dir.path().join("results")]);
    }

    #[test]
    fn outer_links_are_followed_on_request_but_not_in_a_loop() {
        let dir = with_files(&["samples/a", "store/b"]);
        symlink("../store", dir.path().join("samples/link")).unwrap();
        let selection = Selection {
            follows_links: true,
            ..Selection::default()
        };
        let read = || Directory::read(&dir.path().join("samples"), &selection);
        assert_eq!(
            read().unwrap().entries.keys().collect::<Vec<_>>(),
            ["a", "link/b"]
        );
        symlink("../samples", dir.path().join("store/back")).unwrap();
        assert!(
            read()
                .unwrap_err()
                .to_string()
                .contains("back: the symbolic link leads to a directory that")
        );
    }

    #[test]
    fn exact_listing_keeps_inner_links_and_makes_them_relative() {
        let dir = with_files(&["a/file"]);
        let absolute = dir.path().join("a/file");
        let cases = [
            ("file", "file"),
            ("..", ".."),
            ("later", "later"),
            (absolute.to_str().unwrap(), "./../a/file"),
        ];
        for (written, expected) in cases {
            symlink(written, dir.path().join("a/link")).unwrap();
            let found = Directory::read(
                dir.path(),
                &Selection {
                    is_exact: true,
                    ..Selection::default()
                },
            )
            .unwrap();
            assert_eq!(
                hashed(&found.entries["a/link"]),
                TreeEntry::Link(expected.to_owned())
            );
            fs::remove_file(dir.path().join("a/link")).unwrap();
        }
    }

    #[test]
    fn executable_bit_is_kept() {
        let dir = with_files(&["script"]);
        let path = dir.path().join("script");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o700)).unwrap();
        assert_eq!(
            hashed(&LocalEntry::File(path)),
            TreeEntry::Executable(BlobRef::of(b""))
        );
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
        let entries: Vec<_> = found
            .entries
            .iter()
            .map(|(name, entry)| (name.as_str(), hashed(entry)))
            .collect();
        assert_eq!(
            entries,
            [
                ("a/empty", empty.clone()),
                ("a/file", file.clone()),
                ("b/empty", empty),
                ("b/file", file)
            ]
        );
    }

    #[test]
    fn refuses_what_a_listing_cannot_hold() {
        let error = |create: &dyn Fn(&Path)| {
            let dir = tempfile::tempdir().unwrap();
            create(&dir.path().join("entry"));
            Directory::read(dir.path(), &Selection::default())
                .unwrap_err()
                .to_string()
        };
        assert!(
            error(&|path| symlink("..", path).unwrap())
                .contains("entry: the symbolic link leads out")
        );
        assert!(
            error(&|path| symlink(".", path).unwrap()).contains("a directory that contains it")
        );
        assert!(error(&|path| symlink("nothing", path).unwrap()).contains("entry: No such file"));
        assert!(error(&|path| drop(UnixListener::bind(path).unwrap())).contains("sockets"));
        if cfg!(target_os = "linux") {
            let create = |path: &Path| {
                fs::write(path.with_file_name(OsStr::from_bytes(b"\xff")), "").unwrap()
            };
            assert!(error(&create).contains("not valid UTF-8"));
        }
    }
}
