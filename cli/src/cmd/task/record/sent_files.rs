//! The local files that a task was sent, each with the content that it had then.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use mesh30k_client::blobs::{LocalEntry, LocalTree};
use mesh30k_types::blob::{BlobRef, TimedEntry, TreeEntry};

use super::patch::Mode;

/// The files of one task, by canonical path.
#[derive(Debug, Default)]
pub(crate) struct SentFiles(pub(super) BTreeMap<PathBuf, SentFile>);

#[derive(Clone, Copy, Debug)]
pub(super) struct SentFile {
    pub(super) mode: Mode,
    /// For a link, its target.
    pub(super) content: BlobRef,
    /// The position of its tree among those of the task. The shared files come first.
    pub(super) order: usize,
}

impl SentFiles {
    /// Adds the files of a tree that was stored as `entries`.
    pub(crate) fn add_tree(&mut self, tree: &LocalTree, entries: &BTreeMap<String, TimedEntry>) {
        let order = self.0.len();
        for (local, (entry, _)) in tree.values().zip(entries.values()) {
            if let (LocalEntry::File(path), Some(content)) = (local, entry.content()) {
                let is_executable = matches!(entry, TreeEntry::Executable(_));
                self.add(path, content, is_executable, order);
            }
        }
    }

    /// Adds those links of a job's `tree` that are at the same paths below the canonical `top`.
    pub(crate) fn add_links(&mut self, top: &Path, tree: &LocalTree) {
        for (name, entry) in tree {
            if let LocalEntry::Link { target, .. } = entry
                && fs::read_link(top.join(name)).is_ok_and(|local| local == Path::new(target))
            {
                let link = SentFile {
                    mode: Mode::Link,
                    content: BlobRef::of(target.as_bytes()),
                    order: 0,
                };
                self.0.insert(top.join(name), link);
            }
        }
    }

    /// Adds a file whose content was sent without its name, such as that of `--input`.
    pub(crate) fn add_content(&mut self, path: &Path, content: BlobRef) {
        if let Some(file) = path.metadata().ok().filter(fs::Metadata::is_file) {
            let is_executable = file.permissions().mode() & 0o100 != 0;
            self.add(path, content, is_executable, self.0.len());
        }
    }

    /// Drops the files below the canonical `dirs`.
    pub(crate) fn without(mut self, dirs: &[PathBuf]) -> Self {
        self.0
            .retain(|path, _| !dirs.iter().any(|dir| path.starts_with(dir)));
        self
    }

    fn add(&mut self, path: &Path, content: BlobRef, is_executable: bool, order: usize) {
        let mode = if is_executable {
            Mode::Executable
        } else {
            Mode::File
        };
        // The file may have been deleted since.
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        self.0.entry(path).or_insert(SentFile {
            mode,
            content,
            order,
        });
    }
}

impl SentFile {
    /// Reads the content that was sent. Fails if the file has changed since.
    pub(super) fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let content = match self.mode {
            Mode::Link => fs::read_link(path)?.into_os_string().into_encoded_bytes(),
            Mode::File | Mode::Executable => fs::read(path)?,
        };
        if BlobRef::of(&content) != self.content {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok(content)
    }
}
