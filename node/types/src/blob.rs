//! Content-addressed files and directories.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::{fmt, iter};

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::Hash;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum size of an encoded [`Tree`], in bytes.
pub const TREE_BYTES_MAX: usize = 16 << 20;
/// Maximum length of a path inside a tree or a job's output, in bytes.
pub const PATH_BYTES_MAX: usize = 1_024;
/// Maximum number of placeholders that one part gets. Its host watches each of them.
pub const PLACEHOLDERS_MAX: usize = 12_000;
/// The first bytes of every encoded [`Tree`].
pub const TREE_MAGIC: &[u8] = b"mesh30k tree v1\n";

/// The name of a file's content: its BLAKE3 hash (as printed by `b3sum`) and its size.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(deny_unknown_fields)]
pub struct BlobRef {
    pub hash: Hash,
    /// Size in bytes.
    pub size: u64,
}

impl BlobRef {
    /// Returns the name of `bytes`.
    pub fn of(bytes: &[u8]) -> Self {
        Self {
            hash: Hash::of(bytes),
            size: bytes.len() as u64,
        }
    }
}

/// An entry of a [`Tree`].
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum TreeEntry {
    File(BlobRef),
    /// A directory. Only empty directories need an entry, because a path implies its parents.
    Directory,
    /// A file with the executable bit.
    Executable(BlobRef),
    /// A symbolic link with its target, which may lead anywhere. Outside a sandbox, check it with
    /// [`is_inner_link`].
    Link(String),
    /// Stands for a file that was not sent. A native job that reads it fails.
    Placeholder {
        size: u64,
        is_executable: bool,
    },
    /// Stands for a directory whose entries were not sent. A native job that lists it fails.
    Unlisted,
}

/// A [`TreeEntry`] with its modification time, in nanoseconds since 1970. Only native jobs see
/// these times.
pub type TimedEntry = (TreeEntry, Option<i64>);

impl TreeEntry {
    /// Returns the entry of a file.
    pub const fn of_file(content: BlobRef, is_executable: bool) -> Self {
        if is_executable {
            Self::Executable(content)
        } else {
            Self::File(content)
        }
    }

    /// Returns the content of a file, or `None` for any other entry.
    pub const fn content(&self) -> Option<BlobRef> {
        match self {
            Self::File(blob) | Self::Executable(blob) => Some(*blob),
            Self::Directory | Self::Link(_) | Self::Placeholder { .. } | Self::Unlisted => None,
        }
    }

    /// Returns whether other entries may lie below it.
    pub const fn is_directory(&self) -> bool {
        matches!(self, Self::Directory | Self::Unlisted)
    }

    /// Returns whether it stands for something that was not sent. Only native jobs take such entries.
    pub const fn is_placeholder(&self) -> bool {
        matches!(self, Self::Placeholder { .. } | Self::Unlisted)
    }
}

/// A directory with all its descendants. Its encoding is stored as an ordinary blob, whose hash
/// names the directory.
///
/// Every path passes [`check_path`], and no path lies below a file or a link.
///
/// The entries stay encoded, as a Borsh map, and clones share them. A decoded map could be twelve
/// times as large. If any entry has a modification time, an `Option<i64>` for each entry follows
/// the map. So a tree without times has a name that depends only on its content.
#[derive(Clone, PartialEq, Eq)]
pub struct Tree {
    bytes: Arc<[u8]>,
    /// Where the map ends in `bytes`.
    times_offset: usize,
}

/// The reason why a path or a tree is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TreeError {
    #[error(
        "invalid path {0:?}: use a relative path of at most {PATH_BYTES_MAX} bytes without `.`, \
         `..` or backslashes"
    )]
    Path(String),
    #[error("{0:?} is both a file and a directory")]
    FileIsDirectory(String),
    #[error("the symbolic link {0:?} needs a target of 1 to {PATH_BYTES_MAX} bytes")]
    LinkTarget(String),
    #[error("the blob is not a directory listing of at most {TREE_BYTES_MAX} bytes")]
    Malformed,
}

/// Checks that `path` is relative and cannot leave the directory that it is joined to.
///
/// # Errors
/// Returns [`TreeError::Path`] for an empty, absolute or overlong path, a `.` or `..` component, a
/// backslash or a NUL.
pub fn check_path(path: &str) -> Result<(), TreeError> {
    let is_valid = path.len() <= PATH_BYTES_MAX
        && !path.contains(['\0', '\\'])
        && path.split('/').all(|name| !matches!(name, "" | "." | ".."));
    if is_valid {
        Ok(())
    } else {
        Err(TreeError::Path(path.chars().take(100).collect()))
    }
}

/// Returns whether a link at the valid `path` stays inside its tree, if all other links of the tree
/// pass this check too.
///
/// `..` may only come first, because a name before it could be a link itself.
pub fn is_inner_link(path: &str, target: &str) -> bool {
    let names = target.split('/').filter(|name| !matches!(*name, "" | "."));
    let steps_up = names.clone().take_while(|name| *name == "..").count();
    !target.starts_with('/')
        && steps_up <= path.matches('/').count()
        && names.skip(steps_up).all(|name| name != "..")
}

/// Returns the parent directories of `path` that do not contain `previous`. Over sorted paths, this
/// yields each once.
pub fn new_parents<'a>(previous: &str, path: &'a str) -> impl Iterator<Item = &'a str> + use<'a> {
    let shared_bytes = previous
        .bytes()
        .zip(path.bytes())
        .take_while(|(left, right)| left == right)
        .count();
    path.match_indices('/')
        .filter(move |(at, _)| *at >= shared_bytes)
        .filter_map(move |(at, _)| path.get(..at))
}

impl Tree {
    /// Creates a tree from entries keyed by their path, with `/` as the separator.
    ///
    /// # Errors
    /// Fails if a path is invalid or lies below a file.
    pub fn new(entries: BTreeMap<String, TreeEntry>) -> Result<Self, TreeError> {
        Self::from_map_bytes(&encode(&entries))
    }

    /// Like [`Self::new`], but with modification times.
    ///
    /// # Errors
    /// Same as [`Self::new`].
    pub fn with_times(entries: &BTreeMap<String, TimedEntry>) -> Result<Self, TreeError> {
        let map: Vec<_> = entries
            .iter()
            .map(|(path, (entry, _))| (path, entry))
            .collect();
        let mut bytes = encode(&map);
        if entries.values().any(|(_, time)| time.is_some()) {
            bytes.extend(entries.values().flat_map(|(_, time)| encode(time)));
        }
        Self::from_map_bytes(&bytes)
    }

    fn from_map_bytes(bytes: &[u8]) -> Result<Self, TreeError> {
        let mut rest = bytes;
        let count = u32::deserialize_reader(&mut rest).map_err(|_| TreeError::Malformed)?;
        let mut previous = "";
        // The files whose path is a prefix of the current one, shortest first. `a.b` sorts between
        // `a` and `a/b`.
        let mut files: Vec<&str> = Vec::new();

        for _ in 0..count {
            let (path, entry) = read_entry(&mut rest).ok_or(TreeError::Malformed)?;
            check_path(path)?;
            if path <= previous {
                return Err(TreeError::Malformed);
            }

            while files.last().is_some_and(|file| !path.starts_with(*file)) {
                files.pop();
            }
            if let Some(&file) = files.last()
                && path.as_bytes().get(file.len()) == Some(&b'/')
            {
                return Err(TreeError::FileIsDirectory(file.to_owned()));
            }
            if let TreeEntry::Link(target) = &entry
                && (target.is_empty() || target.len() > PATH_BYTES_MAX || target.contains('\0'))
            {
                return Err(TreeError::LinkTarget(path.to_owned()));
            }

            if !entry.is_directory() {
                files.push(path);
            }
            previous = path;
        }

        if !rest.is_empty() {
            check_times(rest, count)?;
        }
        Ok(Self {
            bytes: Arc::from(bytes),
            times_offset: bytes.len().saturating_sub(rest.len()),
        })
    }

    /// Returns the entries, sorted by path.
    pub fn entries(&self) -> impl Iterator<Item = (&str, TreeEntry)> {
        let mut rest: &[u8] = self
            .bytes
            .get(size_of::<u32>()..self.times_offset)
            .unwrap_or_default();
        iter::from_fn(move || read_entry(&mut rest))
    }

    /// Returns the entries with their modification times, sorted by path.
    pub fn timed_entries(&self) -> impl Iterator<Item = (&str, TimedEntry)> {
        let mut times: &[u8] = self.bytes.get(self.times_offset..).unwrap_or_default();
        self.entries()
            .map(move |(path, entry)| (path, (entry, read_time(&mut times).ok().flatten())))
    }

    /// Returns the files, sorted by path.
    pub fn files(&self) -> impl Iterator<Item = (&str, BlobRef)> {
        self.entries()
            .filter_map(|(path, entry)| Some((path, entry.content()?)))
    }

    /// Returns the canonical encoding.
    pub fn to_bytes(&self) -> Vec<u8> {
        [TREE_MAGIC, &*self.bytes].concat()
    }

    /// Decodes and validates a tree.
    ///
    /// # Errors
    /// Fails if the bytes are not a canonical encoding, or as [`Self::new`] does.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, TreeError> {
        let body = bytes
            .strip_prefix(TREE_MAGIC)
            .filter(|body| body.len() <= TREE_BYTES_MAX);
        Self::from_map_bytes(body.ok_or(TreeError::Malformed)?)
    }
}

impl Default for Tree {
    fn default() -> Self {
        Self {
            bytes: Arc::from(encode(&0_u32)),
            times_offset: size_of::<u32>(),
        }
    }
}

impl fmt::Debug for Tree {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_map().entries(self.entries()).finish()
    }
}

/// Checks that `bytes` are exactly `count` optional times, of which at least one is present.
fn check_times(mut bytes: &[u8], count: u32) -> Result<(), TreeError> {
    let mut has_time = false;
    for _ in 0..count {
        has_time |= read_time(&mut bytes)?.is_some();
    }
    if has_time && bytes.is_empty() {
        Ok(())
    } else {
        Err(TreeError::Malformed)
    }
}

fn read_time(rest: &mut &[u8]) -> Result<Option<i64>, TreeError> {
    Option::<i64>::deserialize_reader(rest).map_err(|_| TreeError::Malformed)
}

/// Reads one entry of an encoded map, without copying its path.
fn read_entry<'a>(rest: &mut &'a [u8]) -> Option<(&'a str, TreeEntry)> {
    let mut bytes = *rest;
    let length = u32::deserialize_reader(&mut bytes).ok()?;
    let (path, mut tail) = bytes.split_at_checked(usize::try_from(length).ok()?)?;
    let entry = TreeEntry::deserialize_reader(&mut tail).ok()?;
    *rest = tail;
    Some((std::str::from_utf8(path).ok()?, entry))
}

#[cfg(test)]
mod tests {
    use std::path::{Component, Path};

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn valid_paths_stay_inside_their_directory(path in "[a./\\\\]{0,8}") {
            if check_path(&path).is_ok() {
                prop_assert!(Path::new(&path).components().all(|part| matches!(part, Component::Normal(_))));
            }
        }
    }

    #[test]
    fn decoding_validates_paths() {
        let file = TreeEntry::File(BlobRef::of(b"x"));
        let decoded = |paths: &[&str]| {
            let entries: Vec<_> = paths
                .iter()
                .map(|path| ((*path).to_owned(), file.clone()))
                .collect();
            Tree::from_bytes(&[TREE_MAGIC, &encode(&entries)].concat())
        };
        assert_eq!(decoded(&["a/b", "a/c"]).unwrap().files().count(), 2);
        assert_eq!(
            decoded(&["a", "a/b"]),
            Err(TreeError::FileIsDirectory("a".to_owned()))
        );
        assert_eq!(decoded(&["../a"]), Err(TreeError::Path("../a".to_owned())));
        assert_eq!(
            decoded(&["a", "a.b", "a/b"]),
            Err(TreeError::FileIsDirectory("a".to_owned()))
        );
        assert_eq!(decoded(&["a", "a.b", "ab/c"]).unwrap().files().count(), 3);
        assert_eq!(decoded(&["b", "a"]), Err(TreeError::Malformed));
        assert_eq!(decoded(&["a", "a"]), Err(TreeError::Malformed));
        assert_eq!(decoded(&[]), Ok(Tree::default()));
    }

    #[test]
    fn nothing_lies_below_a_link() {
        let tree = |target: &str, other: &str| {
            let link = TreeEntry::Link(target.to_owned());
            Tree::new(
                [
                    ("a".to_owned(), link),
                    (other.to_owned(), TreeEntry::Directory),
                ]
                .into(),
            )
        };
        assert_eq!(tree("/etc", "b").unwrap().files().count(), 0);
        assert_eq!(
            tree("/etc", "a/b"),
            Err(TreeError::FileIsDirectory("a".to_owned()))
        );
        assert_eq!(tree("", "b"), Err(TreeError::LinkTarget("a".to_owned())));
    }

    #[test]
    fn inner_links_cannot_combine_to_leave_the_tree() {
        assert_eq!(
            ["c", "./c/", "..", "../c/d"].map(|target| is_inner_link("a/b", target)),
            [true; 4]
        );
        assert_eq!(
            ["/c", "../..", "./../../c", "top/.."].map(|target| is_inner_link("a/b", target)),
            [false; 4]
        );
    }

    #[test]
    fn times_are_optional_and_have_one_encoding() {
        let entries = |time| {
            [
                ("a", (TreeEntry::Directory, None)),
                ("b", (TreeEntry::Directory, time)),
            ]
        };
        let tree = |time| {
            Tree::with_times(
                &entries(time)
                    .map(|(path, entry)| (path.to_owned(), entry))
                    .into(),
            )
            .unwrap()
        };
        for time in [None, Some(-1)] {
            let bytes = tree(time).to_bytes();
            assert!(
                Tree::from_bytes(&bytes)
                    .unwrap()
                    .timed_entries()
                    .eq(entries(time))
            );
            assert_eq!(
                Tree::from_bytes(&[bytes.as_slice(), &[0, 0]].concat()),
                Err(TreeError::Malformed)
            );
        }
    }

    #[test]
    fn clones_share_the_encoded_entries() {
        let file = TreeEntry::Executable(BlobRef::of(b"x"));
        let entries = BTreeMap::from([
            ("a".to_owned(), TreeEntry::Directory),
            ("b".to_owned(), file.clone()),
        ]);
        let bytes = [TREE_MAGIC, &encode(&entries)].concat();
        let trees = vec![Tree::from_bytes(&bytes).unwrap(); 2];
        let addresses: Vec<_> = trees
            .iter()
            .map(|tree| tree.entries().next().unwrap().0.as_ptr())
            .collect();
        assert_eq!(addresses.first(), addresses.last());
        let tree = Tree::new(entries).unwrap();
        assert_eq!(
            tree.entries().collect::<Vec<_>>(),
            [("a", TreeEntry::Directory), ("b", file)]
        );
        assert_eq!(tree.to_bytes(), bytes);
        assert_eq!(
            Tree::from_bytes(bytes.split_last().unwrap().1),
            Err(TreeError::Malformed)
        );
        assert_eq!(
            Tree::from_bytes(&[bytes.as_slice(), &[0]].concat()),
            Err(TreeError::Malformed)
        );
    }
}
