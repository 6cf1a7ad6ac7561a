//! The local files that a task was sent, each with the content that it had then.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use mesh30k_client::blobs::{FileCache, HashedTree, LocalEntry, LocalTree};
use mesh30k_types::blob::{BlobRef, TreeEntry};

use super::patch::Mode;

/// The files of one task.
#[derive(Debug, Default)]
pub(crate) struct SentFiles {
    /// By the bytes of the canonical path, which compare much faster than its components.
    pub(super) files: BTreeMap<OsString, SentFile>,
    pub(crate) cache: FileCache,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct SentFile {
    pub(super) mode: Mode,
    /// For a link, its target.
    pub(super) content: BlobRef,
    /// The position of its tree among those of the task. The shared files come first.
    pub(super) order: usize,
}

impl SentFiles {
    pub(crate) const fn new(cache: FileCache) -> Self {
        Self {
            files: BTreeMap::new(),
            cache,
        }
    }

    /// Adds the files of a tree that was stored as `hashed`.
    pub(crate) fn add_tree(&mut self, tree: &LocalTree, hashed: &HashedTree) {
        let order = self.files.len();
        // Resolving a path takes a system call for each of its names, so do it once per directory.
        let mut dirs = BTreeMap::new();
        for (local, (name, (entry, _))) in tree.values().zip(&hashed.entries) {
            let (LocalEntry::File(path), Some(content)) = (local, entry.content()) else {
                continue;
            };
            let real = match path.parent().zip(path.file_name()) {
                Some((dir, file_name)) if !hashed.followed.contains(name) => dirs
                    .entry(dir.as_os_str())
                    .or_insert_with(|| canonical(&Path::new(".").join(dir)))
                    .join(file_name),
                _ => canonical(path),
            };
            let is_executable = matches!(entry, TreeEntry::Executable(_));
            self.add(real, content, is_executable, order);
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
                self.files.insert(top.join(name).into(), link);
            }
        }
    }

    /// Adds a file whose content was sent without its name, such as that of `--input`.
    pub(crate) fn add_content(&mut self, path: &Path, content: BlobRef) {
        if let Some(file) = path.metadata().ok().filter(fs::Metadata::is_file) {
            let is_executable = file.permissions().mode() & 0o100 != 0;
            self.add(canonical(path), content, is_executable, self.files.len());
        }
    }

    /// Drops the files below the canonical `dirs`.
    pub(crate) fn without(mut self, dirs: &[PathBuf]) -> Self {
        self.files
            .retain(|path, _| !dirs.iter().any(|dir| Path::new(path).starts_with(dir)));
        self
    }

    fn add(&mut self, path: PathBuf, content: BlobRef, is_executable: bool, order: usize) {
        let mode = if is_executable {
            Mode::Executable
        } else {
            Mode::File
        };
        self.files.entry(path.into()).or_insert(SentFile {
            mode,
            content,
            order,
        });
    }
}

fn canonical(path: &Path) -> PathBuf {
    // The file may have been deleted since it was sent.
    fs::canonicalize(path).unwrap_or_else(|_| path.to_owned())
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
