//! How the files that a task was sent differ from a commit: a patch, and a list with their hashes.
//!
//! The comparison uses the content that was sent, and neither git's index nor modification times.
//! Without a commit, every file is new.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use mesh30k_client::blobs::FileCache;
use mesh30k_client::manifest::{ignored_files, is_secret_content};
use mesh30k_ledger::types::Hash;
use serde::{Deserialize, Serialize};

use super::commit::Tree;
use super::patch::{self, Committed, SHA1_DIGITS};
use super::redaction::SecretValues;
use super::sent_files::{SentFile, SentFiles};

/// Maximum size of a patch, in bytes.
const PATCH_BYTES_MAX: usize = 2 << 20;
/// A small change to a larger file does not enter the patch.
const COMPARED_BYTES_MAX: u64 = 8 << 20;
/// Maximum number of files in the list, and maximum total length of their paths.
const LISTED_MAX: usize = 10_000;
const LISTED_BYTES_MAX: usize = 1 << 20;

/// Asks the [`FileCache`] for the id of the git object that has some content.
static OBJECT_QUESTION: LazyLock<Hash> = LazyLock::new(|| Hash::of(b"git object id"));

/// The differences between the sent files and a commit.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::cmd::task) struct Changes {
    pub(in crate::cmd::task) patch: String,
    pub(in crate::cmd::task) files: Vec<ChangedFile>,
    /// Number of files that are neither in the patch nor in the list.
    pub(in crate::cmd::task) unlisted_files: usize,
}

/// A file that is not as in the commit.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::cmd::task) struct ChangedFile {
    /// From the top of the repository, or absolute if it is outside.
    pub(in crate::cmd::task) path: String,
    /// `None` for a deleted file, and for a secret, whose hash would allow a dictionary attack.
    pub(in crate::cmd::task) blake3: Option<Hash>,
    /// Why the patch lacks the file, if it does.
    pub(in crate::cmd::task) not_in_patch: Option<Omission>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::cmd::task) enum Omission {
    TooLarge,
    /// Git ignores it. Such files often hold data, build products or local credentials.
    Ignored,
    Secret,
    Outside,
    /// It has changed since it was sent, or git cannot read its committed version.
    Unreadable,
}

/// The state of one comparison.
pub(super) struct Comparison<'a> {
    /// The canonical directory to which the patch applies.
    top: &'a Path,
    secrets: &'a SecretValues,
    /// The sent files that are not yet compared.
    remaining: BTreeMap<OsString, SentFile>,
    cache: FileCache,
    /// The length of the repository's object ids.
    digits: usize,
    listed_bytes: usize,
    changes: Changes,
}

impl Omission {
    pub(in crate::cmd::task) const fn explanation(self) -> &'static str {
        match self {
            Self::TooLarge => "a patch has at most 2 MiB",
            Self::Ignored => "git ignores it",
            Self::Secret => "it may contain a secret",
            Self::Outside => "it is outside the project",
            Self::Unreadable => "it could not be compared",
        }
    }
}

impl<'a> Comparison<'a> {
    pub(super) fn new(top: &'a Path, sent: SentFiles, secrets: &'a SecretValues) -> Self {
        Self {
            top,
            secrets,
            remaining: sent.files,
            cache: sent.cache,
            digits: SHA1_DIGITS,
            listed_bytes: 0,
            changes: Changes::default(),
        }
    }

    /// Compares the files that `tree` has. One that is missing counts as deleted if it is in one of
    /// the `sent_dirs`.
    pub(super) fn add_committed(&mut self, tree: &Tree, sent_dirs: &[PathBuf]) {
        let mut candidates = Vec::new();
        for (name, old) in &tree.files {
            self.digits = old.object.len();
            let path = self.top.join(name);
            match self.remaining.remove(path.as_os_str()) {
                Some(file) if self.is_known_to_equal(old, &file) => {}
                Some(file) if file.content.size == old.bytes || is_comparable(old, &file) => {
                    candidates.push((name, old, file));
                }
                Some(file) => self.add(&path, Some(file), Err(Omission::TooLarge)),
                None if sent_dirs.iter().any(|dir| path.starts_with(dir)) && is_missing(&path) => {
                    self.add(&path, None, patch::deletion(name, old).map_err(Into::into));
                }
                None => {}
            }
        }

        let objects = Vec::from_iter(candidates.iter().map(|(_, old, _)| old.object.as_str()));
        let mut unread = BTreeSet::from_iter(0..candidates.len());
        // What an error leaves unread is listed below.
        _ = tree.read(&objects, |index, content| {
            let (name, old, file) = candidates[index];
            self.compare(name, old, content, file)?;
            unread.remove(&index);
            Ok(())
        });
        for (name, _, file) in unread.into_iter().map(|index| candidates[index]) {
            self.add(&self.top.join(name), Some(file), Err(Omission::Unreadable));
        }
    }

    /// Adds the files that no tree has as new ones.
    pub(super) fn finish(mut self) -> Changes {
        let remaining = std::mem::take(&mut self.remaining).into_iter();
        let mut files = Vec::from_iter(remaining.map(|(path, file)| (PathBuf::from(path), file)));
        let ignored = ignored_files(self.top, files.iter().map(|(path, _)| path.as_path()));
        // Code is shared and small, so it gets its room before data and installed packages do.
        files.sort_by_cached_key(|(path, file)| {
            let is_omitted = ignored.contains(path) || !path.starts_with(self.top);
            (is_omitted, file.order, file.content.size)
        });

        // A patch is larger than its file. Once one has not fitted, files of that size are not read.
        let mut unfit_bytes = u64::MAX;
        for (path, file) in files {
            let patch = match path.strip_prefix(self.top).ok().and_then(Path::to_str) {
                None => Err(Omission::Outside),
                Some(_) if ignored.contains(&path) => Err(Omission::Ignored),
                Some(_) if file.content.size >= unfit_bytes => Err(Omission::TooLarge),
                Some(name) => self.creation(name, file),
            };
            if let Ok(patch) = &patch
                && !self.has_room(patch.len() as u64)
            {
                unfit_bytes = file.content.size;
            }
            self.add(&path, Some(file), patch);
        }
        self.changes.files.sort_by(|a, b| a.path.cmp(&b.path));
        self.changes
    }

    fn is_known_to_equal(&self, old: &Committed, file: &SentFile) -> bool {
        let object = self.cache.recall(*OBJECT_QUESTION, file.content.hash);
        old.mode == file.mode && object.is_some_and(|object| object == old.object.as_bytes())
    }

    fn compare(
        &mut self,
        name: &str,
        old: &Committed,
        committed: &mut dyn Read,
        file: SentFile,
    ) -> io::Result<()> {
        let mut old_content = Vec::new();
        committed
            .take(COMPARED_BYTES_MAX)
            .read_to_end(&mut old_content)?;
        let mut hasher = blake3::Hasher::new();
        hasher.update(&old_content).update_reader(committed)?;

        let is_same = hasher.finalize() == file.content.hash.0;
        if is_same && old.mode == file.mode {
            self.cache
                .remember(*OBJECT_QUESTION, file.content.hash, old.object.as_bytes());
            return Ok(());
        }

        let path = self.top.join(name);
        let patch = if is_comparable(old, &file) && self.has_room(0) {
            self.change(name, (old, &old_content), file)
        } else {
            Err(Omission::TooLarge)
        };
        self.add(&path, Some(file), patch);
        Ok(())
    }

    fn change(
        &self,
        name: &str,
        old: (&Committed, &[u8]),
        file: SentFile,
    ) -> Result<String, Omission> {
        let content = file.read(&self.top.join(name))?;
        let patch = patch::change(name, old, (file.mode, &content))?;
        self.without_secret(patch, &content)
    }

    fn creation(&self, name: &str, file: SentFile) -> Result<String, Omission> {
        if !self.has_room(file.content.size) {
            return Err(Omission::TooLarge);
        }
        let content = file.read(&self.top.join(name))?;
        let patch = patch::creation(name, file.mode, &content, self.digits)?;
        self.without_secret(patch, &content)
    }

    /// The patch of a text has only some of its lines, and that of a binary file is compressed.
    fn without_secret(&self, patch: String, content: &[u8]) -> Result<String, Omission> {
        let shown = if patch.contains("\nGIT binary patch\n") {
            String::from_utf8_lossy(content)
        } else {
            patch.as_str().into()
        };
        if self.secrets.is_any_secret_in(&shown) {
            return Err(Omission::Secret);
        }
        Ok(patch)
    }

    fn has_room(&self, bytes: u64) -> bool {
        !self.is_list_full() && bytes <= (PATCH_BYTES_MAX - self.changes.patch.len()) as u64
    }

    const fn is_list_full(&self) -> bool {
        self.changes.files.len() >= LISTED_MAX || self.listed_bytes >= LISTED_BYTES_MAX
    }

    /// Lists a file, and adds its patch if that fits. A deleted file has no `file`.
    fn add(&mut self, path: &Path, file: Option<SentFile>, patch: Result<String, Omission>) {
        if self.is_list_full() {
            self.changes.unlisted_files += 1;
            return;
        }

        let is_secret =
            file.is_some_and(|file| is_secret_content(path, self.top, file.content, &self.cache));
        let not_in_patch = match patch {
            _ if is_secret => Some(Omission::Secret),
            Ok(patch) if self.has_room(patch.len() as u64) => {
                self.changes.patch.push_str(&patch);
                None
            }
            Ok(_) => Some(Omission::TooLarge),
            Err(omission) => Some(omission),
        };
        let hashed = file.filter(|_| not_in_patch != Some(Omission::Secret));
        let path = path.strip_prefix(self.top).unwrap_or(path);
        self.listed_bytes += path.as_os_str().len();
        self.changes.files.push(ChangedFile {
            path: path.to_string_lossy().into_owned(),
            blake3: hashed.map(|file| file.content.hash),
            not_in_patch,
        });
    }
}

impl From<io::Error> for Omission {
    fn from(_: io::Error) -> Self {
        Self::Unreadable
    }
}

fn is_comparable(old: &Committed, file: &SentFile) -> bool {
    old.bytes.max(file.content.size) <= COMPARED_BYTES_MAX
}

fn is_missing(path: &Path) -> bool {
    !path.symlink_metadata().is_ok_and(|entry| !entry.is_dir())
}
