//! The unpacked contexts on disk: one immutable directory per hash, shared by all agents of the
//! host.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mesh30k_agents_core::contexts::check_size;
use mesh30k_blobs::BlobError;
use mesh30k_ledger::types::Hash;
use mesh30k_platform::files::confined::{ConfinedDir, Rules};
use mesh30k_platform::files::{Access, if_present};
use mesh30k_types::blob::{BlobRef, Tree, TreeEntry};
use parking_lot::Mutex;

use super::error::ContextError;

const CONTEXTS_MAX: u64 = 64;
const STORED_MIB_MAX: u64 = 8 << 10;
/// The name of a directory while it is written or deleted, so that a crash leaves no partial
/// context.
const SCRATCH: &str = "scratch";
/// The extension of the file beside a directory that lists its files and their sizes.
const LISTING: &str = "listing";

/// A complete directory. It is not deleted while a reference to it exists.
#[derive(Debug)]
pub(crate) struct Unpacked {
    pub(crate) path: PathBuf,
    bytes: u64,
}

pub(super) struct Store {
    root: PathBuf,
    unpacked: Mutex<BTreeMap<Hash, Arc<Unpacked>>>,
    /// Serialises changes on disk. Lookups do not wait for it.
    writer: Mutex<()>,
}

impl Store {
    /// Finds the directories from before a restart, and deletes the damaged ones. Blocks.
    pub(super) fn open(root: &Path) -> io::Result<Self> {
        let root = std::path::absolute(root)?;
        let mut unpacked = BTreeMap::new();
        let mut damaged = Vec::new();
        if root.try_exists()? {
            for entry in fs::read_dir(&root)? {
                let entry = entry?;
                let Ok(hash) = entry.file_name().to_string_lossy().parse::<Hash>() else {
                    continue;
                };
                let path = entry.path();
                if let Some(file) = damaged_file(&path)? {
                    tracing::warn!(file = %file.display(), "a file of a context is missing or truncated");
                    damaged.push(hash);
                }
                unpacked.insert(
                    hash,
                    Arc::new(Unpacked {
                        bytes: size_bytes(&path)?,
                        path,
                    }),
                );
            }
        }

        let store = Self {
            root,
            unpacked: Mutex::new(unpacked),
            writer: Mutex::default(),
        };
        store.clear_scratch()?;
        for hash in damaged {
            store.delete(hash)?;
        }
        Ok(store)
    }

    pub(super) fn get(&self, hash: Hash) -> Option<Arc<Unpacked>> {
        self.unpacked.lock().get(&hash).cloned()
    }

    /// Unpacks a tree unless it is there already. `sources` has the verified content of its files.
    /// It leaves `reserve_bytes` of the disk free, because a full disk would stop the ledger.
    /// Blocks.
    pub(super) fn unpack(
        &self,
        hash: Hash,
        tree: &Tree,
        sources: &BTreeMap<BlobRef, &Path>,
        reserve_bytes: u64,
    ) -> Result<Arc<Unpacked>, ContextError> {
        let _writing = self.writer.lock();
        if let Some(unpacked) = self.get(hash) {
            return Ok(unpacked);
        }

        let bytes = check_size(tree)?;
        self.check_room(bytes)?;
        self.check_disk(bytes, reserve_bytes)?;

        // The directory appears by a rename, so that a crash never leaves half of it.
        let scratch = self.clear_scratch()?;
        if let Err(error) = write_tree(&scratch, tree, sources) {
            self.clear_scratch()?;
            return Err(error);
        }

        let path = self.root.join(hash.to_string());
        mesh30k_platform::files::replace(
            &path.with_extension(LISTING),
            &tree.to_bytes(),
            Access::Owner,
        )?;
        fs::rename(&scratch, &path)?;

        let unpacked = Arc::new(Unpacked { path, bytes });
        self.unpacked.lock().insert(hash, Arc::clone(&unpacked));
        File::open(&self.root)?.sync_all()?;
        Ok(unpacked)
    }

    /// Returns the directories that nothing refers to.
    pub(super) fn unused(&self) -> Vec<Hash> {
        let unpacked = self.unpacked.lock();
        let unused = unpacked.iter().filter(|(_, it)| Arc::strong_count(it) == 1);
        unused.map(|(hash, _)| *hash).collect()
    }

    /// Deletes a directory, unless it has come into use again or another one is being written.
    /// Blocks.
    pub(super) fn delete(&self, hash: Hash) -> io::Result<()> {
        let Some(_writing) = self.writer.try_lock() else {
            return Ok(());
        };
        let scratch = self.clear_scratch()?;
        let mut unpacked = self.unpacked.lock();
        if unpacked
            .get(&hash)
            .is_none_or(|it| Arc::strong_count(it) > 1)
        {
            return Ok(());
        }
        unpacked.remove(&hash);
        drop(unpacked);
        let path = self.root.join(hash.to_string());
        fs::rename(&path, &scratch)?;
        File::open(&self.root)?.sync_all()?;
        if_present(fs::remove_file(path.with_extension(LISTING)))?;
        fs::remove_dir_all(scratch)
    }

    fn check_room(&self, bytes: u64) -> Result<(), ContextError> {
        let unpacked = self.unpacked.lock();
        let count = unpacked.len() as u64 + 1;
        if count > CONTEXTS_MAX {
            return Err(ContextError::Full {
                value: count,
                limit: CONTEXTS_MAX,
                unit: "contexts",
            });
        }
        let total_mib = unpacked
            .values()
            .map(|it| it.bytes)
            .fold(bytes, u64::saturating_add)
            .div_ceil(1 << 20);
        if total_mib > STORED_MIB_MAX {
            return Err(ContextError::Full {
                value: total_mib,
                limit: STORED_MIB_MAX,
                unit: "MiB of contexts",
            });
        }
        Ok(())
    }

    fn check_disk(&self, bytes: u64, reserve_bytes: u64) -> Result<(), ContextError> {
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.root)?;
        let spare_bytes = mesh30k_chain::database::disk::read(&self.root)?
            .free_bytes
            .saturating_sub(reserve_bytes);
        if bytes > spare_bytes {
            return Err(ContextError::DiskFull {
                needed_mib: bytes.div_ceil(1 << 20),
                spare_mib: spare_bytes >> 20,
            });
        }
        Ok(())
    }

    fn clear_scratch(&self) -> io::Result<PathBuf> {
        let scratch = self.root.join(SCRATCH);
        match fs::remove_dir_all(&scratch) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(scratch),
        }
    }
}

/// Writes read-only copies. Hard links would let a program change the blob store.
fn write_tree(
    target: &Path,
    tree: &Tree,
    sources: &BTreeMap<BlobRef, &Path>,
) -> Result<(), ContextError> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(target)?;
    let confined = ConfinedDir::open(
        target,
        Rules {
            allows_hidden: true,
            is_durable: true,
        },
    )?;

    for (name, entry) in tree.entries() {
        if matches!(entry, TreeEntry::Link(_)) || entry.is_placeholder() {
            return Err(ContextError::Link);
        }
        let Some(blob) = entry.content() else {
            confined.create_directory(Path::new(name))?;
            continue;
        };

        let source = sources.get(&blob).ok_or(BlobError::Missing(blob.hash))?;
        let mode = if matches!(entry, TreeEntry::Executable(_)) {
            0o555
        } else {
            0o444
        };
        confined.replace(Path::new(name), |file| {
            io::copy(&mut File::open(source)?, file)?;
            file.set_permissions(Permissions::from_mode(mode))
        })?;
    }
    Ok(())
}

/// Returns a file of a context that is missing or has the wrong size. Only sizes are checked,
/// because hashing gigabytes would delay startup. A missing listing does not count as damage, since
/// this may be the only copy of the context.
fn damaged_file(directory: &Path) -> io::Result<Option<PathBuf>> {
    let listing = if_present(fs::read(directory.with_extension(LISTING)))?;
    let tree = listing
        .and_then(|bytes| Tree::from_bytes(&bytes).ok())
        .unwrap_or_default();
    for (name, blob) in tree.files() {
        let file = directory.join(name);
        if if_present(file.symlink_metadata())?.is_none_or(|found| found.len() != blob.size) {
            return Ok(Some(file));
        }
    }
    Ok(None)
}

fn size_bytes(path: &Path) -> io::Result<u64> {
    let metadata = path.symlink_metadata()?;
    if !metadata.is_dir() {
        return Ok(metadata.len());
    }
    fs::read_dir(path)?.try_fold(0_u64, |sum, entry| {
        Ok(sum.saturating_add(size_bytes(&entry?.path())?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_directory_is_unpacked_again_after_a_restart() {
        let home = tempfile::tempdir().unwrap();
        let root = home.path().join("contexts");
        let source = home.path().join("source");
        fs::write(&source, "one").unwrap();
        let blob = BlobRef::of(b"one");
        let tree = Tree::new([("file".to_owned(), TreeEntry::File(blob))].into()).unwrap();
        let sources = BTreeMap::from([(blob, source.as_path())]);
        let unpack = || {
            Store::open(&root)
                .unwrap()
                .unpack(Hash::ZERO, &tree, &sources, 0)
                .unwrap()
        };
        let file = unpack().path.join("file");
        for is_truncated in [false, true] {
            fs::remove_file(&file).unwrap();
            if is_truncated {
                fs::write(&file, "o").unwrap();
            }
            assert!(Store::open(&root).unwrap().get(Hash::ZERO).is_none());
            unpack();
            assert_eq!(fs::read(&file).unwrap(), b"one");
        }
        fs::write(unpack().path.with_extension(LISTING), "").unwrap();
        assert!(Store::open(&root).unwrap().get(Hash::ZERO).is_some());
    }

    #[test]
    fn directory_is_complete_or_absent_and_outlives_its_users() {
        let home = tempfile::tempdir().unwrap();
        let root = home.path().join("contexts");
        let source = home.path().join("source");
        fs::write(&source, "one").unwrap();
        let blob = BlobRef::of(b"one");
        let entries = [
            ("a/empty".to_owned(), TreeEntry::Directory),
            ("a/file".to_owned(), TreeEntry::File(blob)),
        ];
        let tree = Tree::new(entries.into()).unwrap();
        let store = Store::open(&root).unwrap();
        assert!(
            store
                .unpack(Hash::ZERO, &tree, &BTreeMap::new(), 0)
                .is_err()
        );
        let sources = BTreeMap::from([(blob, source.as_path())]);
        assert!(matches!(
            store.unpack(Hash::ZERO, &tree, &sources, u64::MAX),
            Err(ContextError::DiskFull { .. })
        ));
        assert_eq!(root.read_dir().unwrap().count(), 0);

        let in_use = store.unpack(Hash::ZERO, &tree, &sources, 0).unwrap();
        store.delete(Hash::ZERO).unwrap();
        assert!(
            in_use
                .path
                .join("a/file")
                .metadata()
                .unwrap()
                .permissions()
                .readonly()
        );
        assert_eq!(
            Store::open(&root).unwrap().get(Hash::ZERO).unwrap().bytes,
            3
        );
        drop(in_use);
        assert_eq!(store.unused(), [Hash::ZERO]);
        store.delete(Hash::ZERO).unwrap();
        assert_eq!(root.read_dir().unwrap().count(), 0);
    }

    #[test]
    fn context_with_a_link_is_refused() {
        let root = tempfile::tempdir().unwrap();
        let link = TreeEntry::Link("inside".to_owned());
        let tree = Tree::new([("link".to_owned(), link)].into()).unwrap();

        let store = Store::open(root.path()).unwrap();
        assert!(matches!(
            store.unpack(Hash::ZERO, &tree, &BTreeMap::new(), 0),
            Err(ContextError::Link)
        ));
    }
}
