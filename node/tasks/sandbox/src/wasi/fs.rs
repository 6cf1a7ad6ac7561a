//! The virtual file system: a tree of inodes with a quota. No path is ever passed to the host.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;

use mesh30k_ledger::types::Hash;
use mesh30k_types::blob::{BlobRef, TreeEntry};
use mesh30k_types::output::Exit;

use super::abi::Errno;
use super::fault::{Halt, Result, require};
use super::fuel::{self, Fuel};
use super::node::{Content, Ino, Node};
use crate::error::SandboxError;

pub(super) const ROOT: Ino = 1;
/// Maximum length of a name that a program creates, in bytes.
const NAME_BYTES_MAX: usize = 255;
/// What each created file or directory counts towards the quota, in addition to its name and
/// content.
const NODE_BYTES: u64 = 256;
/// Maximum number of files and directories in all mounts of a job.
const MOUNTED_NODES_MAX: u64 = 400_000;

pub(super) struct FileSystem {
    nodes: BTreeMap<Ino, Node>,
    last_ino: Ino,
    host_files: BTreeMap<Hash, File>,
    /// The unused part of the job's output limit.
    free_bytes: u64,
}

/// A path that is resolved up to its last name, which need not exist.
pub(super) struct Location<'a> {
    pub(super) dir: Ino,
    /// The name in `dir`. It is `None` if the path ends in `.` or `..`, and so names `dir` itself.
    pub(super) name: Option<&'a str>,
    pub(super) ino: Option<Ino>,
    pub(super) has_trailing_slash: bool,
}

impl FileSystem {
    pub(super) fn new(host_files: BTreeMap<Hash, File>, quota_bytes: u64) -> Self {
        let root = Node {
            open_count: 1,
            ..Node::new(Content::Directory(BTreeMap::new()), None, false)
        };
        Self {
            nodes: BTreeMap::from([(ROOT, root)]),
            last_ino: ROOT,
            host_files,
            free_bytes: quota_bytes,
        }
    }

    pub(super) fn node_count(&self) -> u64 {
        self.nodes.len() as u64
    }

    pub(super) fn node(&self, ino: Ino) -> Result<&Node> {
        Ok(self.nodes.get(&ino).ok_or(Errno::Noent)?)
    }

    pub(super) fn node_mut(&mut self, ino: Ino) -> Result<&mut Node> {
        Ok(self.nodes.get_mut(&ino).ok_or(Errno::Noent)?)
    }

    pub(super) fn entries(&self, dir: Ino) -> Result<&BTreeMap<String, Ino>> {
        match &self.node(dir)?.content {
            Content::Directory(entries) => Ok(entries),
            _ => Err(Errno::Notdir.into()),
        }
    }

    fn entries_mut(&mut self, dir: Ino) -> Result<&mut BTreeMap<String, Ino>> {
        match &mut self.node_mut(dir)?.content {
            Content::Directory(entries) => Ok(entries),
            _ => Err(Errno::Notdir.into()),
        }
    }

    /// Adds a node without counting it towards the quota. It replaces any entry of the same name.
    pub(super) fn add(&mut self, name: &str, node: Node) -> Result<Ino> {
        self.last_ino += 1;
        let ino = self.last_ino;
        if let Some(parent) = node.parent {
            self.entries_mut(parent)?.insert(name.to_owned(), ino);
        }
        self.nodes.insert(ino, node);
        Ok(ino)
    }

    /// Adds a read-only entry and its parents at a path from the root. Directories are merged, and
    /// files are replaced.
    pub(super) fn mount<'a>(
        &mut self,
        path: impl Iterator<Item = &'a str>,
        entry: &TreeEntry,
    ) -> Result {
        if matches!(entry, TreeEntry::Link(_)) {
            let text = "a mount has a symbolic link, which only native jobs support; replace it \
                with a copy";
            return Err(SandboxError::BadModule(text.to_owned()).into());
        }

        if entry.is_placeholder() {
            let text = "a mount has a placeholder, which only native jobs support";
            return Err(SandboxError::BadModule(text.to_owned()).into());
        }

        let mut dir = ROOT;
        let mut names = path.filter(|name| !name.is_empty()).peekable();
        while let Some(name) = names.next() {
            if self.last_ino > MOUNTED_NODES_MAX {
                let text = format!(
                    "the mounts have more than {MOUNTED_NODES_MAX} files and directories; mount \
                     fewer"
                );
                return Err(SandboxError::BadModule(text).into());
            }

            let existing = self
                .entries(dir)?
                .get(name)
                .copied()
                .filter(|ino| self.entries(*ino).is_ok());
            dir = match (entry.content(), names.peek(), existing) {
                (Some(blob), None, _) => {
                    self.add(name, Node::new(Content::Blob(blob), Some(dir), false))?
                }
                (_, _, Some(existing)) => existing,
                _ => self.add(
                    name,
                    Node::new(Content::Directory(BTreeMap::new()), Some(dir), false),
                )?,
            };
        }
        Ok(())
    }

    /// Resolves a relative path. As in other WASI runtimes, it cannot lead above `base`.
    pub(super) fn locate<'a>(&self, base: Ino, path: &'a str) -> Result<Location<'a>> {
        self.entries(base)?;
        require(!path.is_empty(), Errno::Noent)?;
        require(!path.starts_with('/'), Errno::Notcapable)?;

        let mut at = Location {
            dir: base,
            name: None,
            ino: Some(base),
            has_trailing_slash: path.ends_with('/'),
        };
        for name in path.split('/').filter(|name| !name.is_empty()) {
            let dir = at.ino.ok_or(Errno::Noent)?;
            let entries = self.entries(dir)?;
            (at.dir, at.name, at.ino) = match name {
                "." => (dir, None, Some(dir)),
                ".." => {
                    let parent = self
                        .node(dir)?
                        .parent
                        .filter(|_| dir != base)
                        .ok_or(Errno::Notcapable)?;
                    (parent, None, Some(parent))
                }
                _ => (dir, Some(name), entries.get(name).copied()),
            };
        }

        if at.has_trailing_slash
            && let Some(ino) = at.ino
        {
            self.entries(ino)?;
        }
        Ok(at)
    }

    /// Creates a file or directory at a location where none exists.
    pub(super) fn create(&mut self, at: &Location, content: Content) -> Result<Ino> {
        let name = at.name.filter(|_| at.ino.is_none()).ok_or(Errno::Exist)?;
        self.check_new_name(at.dir, name)?;
        self.reserve(NODE_BYTES + name.len() as u64)?;
        self.add(
            name,
            Node {
                is_created: true,
                ..Node::new(content, Some(at.dir), true)
            },
        )
    }

    /// Removes a file or an empty directory.
    pub(super) fn remove(&mut self, at: &Location) -> Result {
        let name = at.name.ok_or(Errno::Inval)?;
        let ino = at.ino.ok_or(Errno::Noent)?;
        require(self.node(ino)?.is_created, Errno::Rofs)?;
        require(
            !self.entries(ino).is_ok_and(|entries| !entries.is_empty()),
            Errno::Notempty,
        )?;
        self.entries_mut(at.dir)?.remove(name);
        self.free_bytes += name.len() as u64;
        self.node_mut(ino)?.parent = None;
        self.free_if_unused(ino)
    }

    /// Moves a node, and replaces a file or an empty directory at the target.
    pub(super) fn rename(&mut self, from: &Location, to: &Location, fuel: &mut Fuel) -> Result {
        let ino = from.ino.ok_or(Errno::Noent)?;
        let (old_name, new_name) = from.name.zip(to.name).ok_or(Errno::Inval)?;
        require(self.node(ino)?.is_created, Errno::Rofs)?;
        self.check_new_name(to.dir, new_name)?;
        if to.ino == Some(ino) {
            return Ok(());
        }

        let is_directory = self.node(ino)?.is_directory();
        require(is_directory || !to.has_trailing_slash, Errno::Notdir)?;

        // A directory cannot move into itself.
        let mut ancestor = is_directory.then_some(to.dir);
        while let Some(dir) = ancestor {
            fuel.charge(fuel::ITEM, 1)?;
            require(dir != ino, Errno::Inval)?;
            ancestor = self.node(dir)?.parent;
        }

        if let Some(replaced) = to.ino {
            let mismatch = if is_directory {
                Errno::Notdir
            } else {
                Errno::Isdir
            };
            require(
                self.node(replaced)?.is_directory() == is_directory,
                mismatch,
            )?;
            self.remove(to)?;
        }

        // Names count against the quota.
        self.reserve(new_name.len().saturating_sub(old_name.len()) as u64)?;
        self.free_bytes += old_name.len().saturating_sub(new_name.len()) as u64;

        self.entries_mut(from.dir)?.remove(old_name);
        self.entries_mut(to.dir)?.insert(new_name.to_owned(), ino);
        self.node_mut(ino)?.parent = Some(to.dir);
        Ok(())
    }

    /// Records that a descriptor for the node was closed.
    pub(super) fn close(&mut self, ino: Ino) -> Result {
        self.node_mut(ino)?.open_count -= 1;
        self.free_if_unused(ino)
    }

    /// Fills as much of `buffer` as the file has after `offset`, and returns that length.
    pub(super) fn read(
        &self,
        ino: Ino,
        offset: u64,
        buffer: &mut [u8],
        fuel: &mut Fuel,
    ) -> Result<u64> {
        let node = self.node(ino)?;
        let length = node.size().saturating_sub(offset).min(buffer.len() as u64);
        fuel.charge(fuel::COPIED_BYTE, length)?;

        let buffer = &mut buffer[..length as usize];
        match &node.content {
            Content::Directory(_) => return Err(Errno::Isdir.into()),
            _ if length == 0 => {}
            Content::Bytes(bytes) => {
                buffer.copy_from_slice(&bytes[offset as usize..][..buffer.len()])
            }
            Content::Blob(BlobRef { hash, .. }) => {
                fuel.charge(fuel::HOST_READ, 1)?;
                let file = self
                    .host_files
                    .get(hash)
                    .ok_or(std::io::ErrorKind::NotFound.into());
                file.and_then(|file| file.read_exact_at(buffer, offset))
                    .map_err(|error| {
                        SandboxError::Host(format!("cannot read the blob {hash}: {error}"))
                    })?;
            }
        }
        Ok(length)
    }

    /// Writes all of `data`. If the file would exceed the quota, it writes nothing and ends the
    /// program.
    pub(super) fn write(&mut self, ino: Ino, offset: u64, data: &[u8], fuel: &mut Fuel) -> Result {
        if data.is_empty() {
            return Ok(());
        }
        fuel.charge(fuel::COPIED_BYTE, data.len() as u64)?;
        self.extend(ino, offset.saturating_add(data.len() as u64), fuel)?;
        self.bytes_mut(ino)?[offset as usize..][..data.len()].copy_from_slice(data);
        Ok(())
    }

    /// Appends zeros until the file has at least `size` bytes.
    pub(super) fn extend(&mut self, ino: Ino, size: u64, fuel: &mut Fuel) -> Result {
        let growth = size.saturating_sub(self.bytes_mut(ino)?.len() as u64);
        require(growth <= self.free_bytes, Exit::OutputLimit)?;
        fuel.charge(fuel::STORED_BYTE, growth)?;
        self.reserve(growth)?;
        let bytes = self.bytes_mut(ino)?;
        bytes
            .try_reserve(growth as usize)
            .map_err(|_| Halt::out_of_host_memory())?;
        bytes.resize(bytes.len() + growth as usize, 0);
        Ok(())
    }

    /// Truncates or extends a file.
    pub(super) fn resize(&mut self, ino: Ino, size: u64, fuel: &mut Fuel) -> Result {
        self.extend(ino, size, fuel)?;
        let bytes = self.bytes_mut(ino)?;
        let freed = bytes.len() as u64 - size;
        bytes.truncate(size as usize);
        // Memory use must follow the quota. The margin keeps a file from being copied at every
        // change of size.
        if bytes.len() < bytes.capacity() / 3 {
            bytes.shrink_to_fit();
        }
        self.free_bytes += freed;
        Ok(())
    }

    fn bytes_mut(&mut self, ino: Ino) -> Result<&mut Vec<u8>> {
        match &mut self.node_mut(ino)?.content {
            Content::Bytes(bytes) => Ok(bytes),
            Content::Blob(_) => Err(Errno::Rofs.into()),
            Content::Directory(_) => Err(Errno::Isdir.into()),
        }
    }

    fn check_new_name(&self, dir: Ino, name: &str) -> Result {
        require(
            dir == ROOT || self.node(dir)?.parent.is_some(),
            Errno::Noent,
        )?;
        require(name.len() <= NAME_BYTES_MAX, Errno::Nametoolong)?;
        // The output archive cannot hold a backslash, which separates names on Windows.
        require(!name.contains('\\'), Errno::Ilseq)
    }

    fn reserve(&mut self, bytes: u64) -> Result {
        self.free_bytes = self
            .free_bytes
            .checked_sub(bytes)
            .ok_or(Exit::OutputLimit)?;
        Ok(())
    }

    fn free_if_unused(&mut self, ino: Ino) -> Result {
        let node = self.node(ino)?;
        if node.parent.is_none() && node.open_count == 0 {
            self.free_bytes += NODE_BYTES + node.size();
            self.nodes.remove(&ino);
        }
        Ok(())
    }

    /// Recounts the quota from the nodes created after `last_initial`, and returns the used and
    /// free bytes.
    #[cfg(test)]
    pub(super) fn audit(&self, last_initial: Ino) -> (u64, u64) {
        let sizes = self.nodes.values().map(|node| match &node.content {
            Content::Directory(entries) => entries
                .iter()
                .filter(|(_, ino)| **ino > last_initial)
                .map(|(name, _)| name.len() as u64)
                .sum(),
            Content::Bytes(_) => node.size(),
            Content::Blob(_) => 0,
        });
        (
            sizes.sum::<u64>() + self.nodes.range(last_initial + 1..).count() as u64 * NODE_BYTES,
            self.free_bytes,
        )
    }
}
