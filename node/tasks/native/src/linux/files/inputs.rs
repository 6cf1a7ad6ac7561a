//! The inputs of a part: merges its mounts, and fetches their directories from the node when they
//! are needed.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::{File, TryLockError};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _, fchown};
use std::path::Path;

use mesh30k_ledger::types::Hash;
use mesh30k_types::blob::{
    BlobRef, PLACEHOLDERS_MAX, TREE_BYTES_MAX, TimedEntry, Tree, TreeEntry, new_parents,
};
use mesh30k_types::failure::Failure;
use mesh30k_types::job::Mount;
use mesh30k_types::native::{OUT_DIR, Outputs};

use crate::linux::channel::Channel;
use crate::linux::limits::disk;
use crate::protocol::{self, HostPath, Launch, SentTree};

/// Maximum size of a part's merged listings. It leaves a full listing room for the path of its
/// mount.
const MERGED_BYTES_MAX: usize = 2 * TREE_BYTES_MAX;
/// What each file and directory counts against [`MERGED_BYTES_MAX`] besides its path, as a file
/// does in a listing.
const MERGED_ENTRY_BYTES: usize = 45;
/// A copy checks the disk and the node's requests after each step of this size.
pub(super) const STEP_BYTES: u64 = 16 << 20;
/// An outdated copy is compared and rewritten in blocks of this size. It divides [`STEP_BYTES`].
const BLOCK_BYTES: u64 = 128 << 10;

/// The directories that the node has sent for the current part. Their paths are valid only until it
/// ends.
pub(crate) struct Sources<'a> {
    channel: &'a mut Channel,
    trees: BTreeMap<Hash, SentTree>,
}

impl<'a> Sources<'a> {
    pub(crate) const fn new(channel: &'a mut Channel) -> Self {
        Self {
            channel,
            trees: BTreeMap::new(),
        }
    }

    fn tree(&mut self, hash: Hash) -> Result<&SentTree, Failure> {
        Ok(match self.trees.entry(hash) {
            Entry::Occupied(cached) => cached.into_mut(),
            Entry::Vacant(missing) => missing.insert(self.channel.fetch_tree(hash, None)?),
        })
    }

    /// Fetches the listing of a directory and only these of its files, unless they are here. The
    /// other methods fetch all files of a directory that is not here yet.
    pub(super) fn fetch_only(&mut self, hash: Hash, files: Vec<BlobRef>) -> Result<(), Failure> {
        let is_here = self
            .trees
            .get(&hash)
            .is_some_and(|tree| files.iter().all(|file| tree.files.contains_key(&file.hash)));
        if !is_here {
            self.trees
                .insert(hash, self.channel.fetch_tree(hash, Some(files))?);
        }
        Ok(())
    }

    pub(crate) fn listing(&mut self, hash: Hash) -> Result<Tree, Failure> {
        let listing = Tree::from_bytes(&self.tree(hash)?.listing);
        listing.map_err(|error| {
            Failure::internal(format!("cannot read the listing of a mount: {error}"))
        })
    }

    /// Copies a file of the directory `tree`. `left_bytes` counts down what all inputs of the part
    /// still need.
    pub(crate) fn copy(
        &mut self,
        launch: &Launch,
        tree: Hash,
        content: BlobRef,
        target: &mut File,
        left_bytes: &mut u64,
    ) -> Result<(), Failure> {
        let mut source = File::open(&**self.file(tree, content)?)?;
        loop {
            let copied_bytes = io::copy(&mut source.by_ref().take(STEP_BYTES), target)?;
            *left_bytes = left_bytes.saturating_sub(copied_bytes);
            if copied_bytes < STEP_BYTES {
                return Ok(());
            }
            self.check_step(launch, *left_bytes)?;
        }
    }

    /// Like [`Self::copy`], for a `target` that has another version of the file. It writes only the
    /// blocks that differ.
    pub(super) fn update(
        &mut self,
        launch: &Launch,
        tree: Hash,
        content: BlobRef,
        target: &File,
        left_bytes: &mut u64,
    ) -> Result<(), Failure> {
        let source = File::open(&**self.file(tree, content)?)?;
        let old_bytes = target.metadata()?.len();
        if old_bytes > content.size {
            target.set_len(content.size)?;
        }
        let is_cloned = rustix::fs::ioctl_ficlone(target, &source).is_ok();

        let mut wanted = Vec::new();
        let mut present = Vec::new();
        let mut offset = if is_cloned { content.size } else { 0 };
        while offset < content.size {
            let end = content.size.min(offset + BLOCK_BYTES);
            wanted.resize((end - offset) as usize, 0);
            source.read_exact_at(&mut wanted, offset)?;
            present.resize(end.min(old_bytes).saturating_sub(offset) as usize, 0);
            target.read_exact_at(&mut present, offset)?;
            if present != wanted {
                target.write_all_at(&wanted, offset)?;
            }

            *left_bytes = left_bytes.saturating_sub((wanted.len() - present.len()) as u64);
            offset = end;
            if offset.is_multiple_of(STEP_BYTES) {
                self.check_step(launch, *left_bytes)?;
            }
        }
        if is_cloned {
            *left_bytes = left_bytes.saturating_sub(content.size.saturating_sub(old_bytes));
        }
        Ok(())
    }

    fn check_step(&mut self, launch: &Launch, left_bytes: u64) -> Result<(), Failure> {
        disk::check_room(launch, &launch.dir, left_bytes)?;
        self.channel.update()?;
        if self.channel.wanted.is_stopped {
            return Err(protocol::stopped_before_start());
        }
        Ok(())
    }

    /// Returns where a file of the directory `tree` is stored.
    pub(crate) fn file(&mut self, tree: Hash, content: BlobRef) -> Result<&HostPath, Failure> {
        let file = self.tree(tree)?.files.get(&content.hash);
        file.ok_or_else(|| {
            Failure::internal(format!(
                "the input {} was not fetched",
                content.hash.short()
            ))
        })
    }
}

/// Merges the mounts into the contents of the working directory. A later mount wins, and `out/`
/// stays empty unless the part runs a project.
///
/// Each entry comes with the hash of the directory that has it.
pub(super) fn merge(
    mounts: &[Mount],
    outputs: Outputs,
    listings: &BTreeMap<Hash, Tree>,
) -> Result<BTreeMap<String, (TimedEntry, Hash)>, Failure> {
    let mut entries: BTreeMap<String, (TimedEntry, Hash)> = BTreeMap::new();
    let mut bytes = 0;
    let mut previous = String::new();
    for mount in mounts {
        let listing = listings
            .get(&mount.tree.hash)
            .ok_or_else(|| Failure::internal("a mount was not fetched"))?;
        for (path, entry) in [("", (TreeEntry::Directory, None))]
            .into_iter()
            .chain(listing.timed_entries())
        {
            let path = format!("{}/{path}", mount.path)
                .trim_matches('/')
                .to_owned();

            let names = new_parents(&previous, &path).chain([path.as_str()]);
            bytes += names
                .map(|name| MERGED_ENTRY_BYTES + name.len())
                .sum::<usize>();
            if let (TreeEntry::Link(target), _) = &entry {
                bytes += target.len();
            }
            if bytes > MERGED_BYTES_MAX {
                return Err(Failure::invalid(format!(
                    "the merged listings of the mounts have at least {bytes} bytes, but the limit \
                     is {MERGED_BYTES_MAX}; mount fewer files, or use shorter paths"
                )));
            }

            previous.clone_from(&path);
            entries.insert(path, (entry, mount.tree.hash));
        }
    }

    entries.retain(|path, _| {
        !path.is_empty() && (outputs == Outputs::Project || !Path::new(path).starts_with(OUT_DIR))
    });

    let all = entries.values().map(|((entry, _), _)| entry);
    let placeholders = all.filter(|entry| entry.is_placeholder()).count();
    if placeholders > PLACEHOLDERS_MAX {
        return Err(Failure::invalid(format!(
            "the mounts have {placeholders} placeholders, but the limit is {PLACEHOLDERS_MAX}"
        )));
    }

    // This checks that every path stays below the working directory, and that none lies below a
    // file or a link.
    Tree::new(
        entries
            .iter()
            .map(|(path, ((entry, _), _))| (path.clone(), entry.clone()))
            .collect(),
    )
    .map_err(|error| Failure::invalid(format!("cannot merge the mounts: {error}")))?;
    Ok(entries)
}

/// Creates the file for a copy. `owner` is the job's user, if that differs from the node's.
pub(super) fn create(target: &Path, mode: u32, owner: Option<u32>) -> io::Result<File> {
    let file = File::options()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(target)?;
    if owner.is_some() {
        fchown(&file, owner, owner)?;
    }
    Ok(file)
}

/// A shared lock on the blob of a sandbox's largest input. It tells other sandboxes that a copy
/// occupies the disk.
pub(super) struct Claim(File);

impl Claim {
    pub(crate) fn new(blob: &Path) -> io::Result<Self> {
        let file = File::open(blob)?;
        // Ignore a failure. Without the lock, another part merely fails where it could have waited.
        drop(file.try_lock_shared());
        Ok(Self(file))
    }

    /// Gives the claim up. Returns whether another sandbox has one for the same blob.
    pub(super) fn release(self) -> bool {
        matches!(self.0.try_lock(), Err(TryLockError::WouldBlock))
    }
}
