//! An LRU cache of compiled modules on disk.
//!
//! A flipped bit in machine code could make an honest host sign a false result. So each file's name
//! contains its checksum, and a worker verifies it unless the file is unchanged since this process
//! wrote or verified it. For the same reason, the files need no `fsync`.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

use hashlink::LinkedHashMap;
use mesh30k_ledger::types::Hash;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::job::ENGINE_VERSION;
use wasmtime::ModuleVersionStrategy;

/// Maximum number of cached modules.
const ENTRIES_MAX: usize = 4_096;
const EXTENSION: &str = ".cwasm";

/// The index of the cache directory, with the least recently used module first.
pub(crate) struct Cache {
    dir: PathBuf,
    bytes_max: u64,
    entries: LinkedHashMap<Hash, Code>,
    next_id: u64,
}

/// A file of compiled code.
#[derive(Debug, Clone)]
pub(crate) struct Code {
    pub(crate) path: PathBuf,
    /// Distinguishes this file from one that replaces it.
    id: u64,
    content: BlobRef,
    /// The file's stamp when it was last known to be intact.
    verified: Option<Stamp>,
    /// The file's stamp when it was looked up.
    current: Option<Stamp>,
}

/// The size and modification time of a file.
type Stamp = (u64, SystemTime);

impl Code {
    /// Returns the checksum if the file must be verified before use.
    pub(crate) fn checksum_to_verify(&self) -> Option<Hash> {
        (self.verified.is_none() || self.verified != self.current).then_some(self.content.hash)
    }
}

impl Cache {
    /// Opens or creates the cache. Removes unfinished files and those of other engine or wasmtime
    /// versions.
    pub(crate) fn open(dir: &Path, bytes_max: u64) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        let mut cached_files = Vec::new();
        for file in fs::read_dir(dir)? {
            let file = file?;
            let name = file.file_name();
            let Some(name) = name.to_str().and_then(|name| name.strip_suffix(EXTENSION)) else {
                continue;
            };
            match parse_name(name).zip(stamp(&file.path())) {
                Some(((module, hash), (size, modified))) => {
                    cached_files.push((modified, module, BlobRef { hash, size }))
                }
                None => drop(fs::remove_file(file.path())),
            }
        }

        // Add the oldest file first, so that it is evicted first.
        cached_files.sort();
        let mut cache = Self {
            dir: dir.to_owned(),
            bytes_max,
            entries: LinkedHashMap::new(),
            next_id: 0,
        };
        for (_, module, content) in cached_files {
            cache.add(module, content, None);
        }
        Ok(cache)
    }

    pub(crate) fn contains(&self, module: &Hash) -> bool {
        self.entries.contains_key(module)
    }

    /// Returns a module's code and marks it as recently used.
    pub(crate) fn get(&mut self, module: &Hash) -> Option<Code> {
        let code = self.entries.to_back(module)?;
        Some(Code {
            current: stamp(&code.path),
            ..code.clone()
        })
    }

    /// Returns the path at which to write the next file.
    pub(crate) fn partial_path(&mut self) -> PathBuf {
        self.next_id += 1;
        self.dir.join(format!(
            "partial-{}-{}{EXTENSION}",
            std::process::id(),
            self.next_id
        ))
    }

    /// Moves a complete file into the cache, and evicts other modules if the cache is then too
    /// large.
    pub(crate) fn insert(
        &mut self,
        module: Hash,
        file: &Path,
        content: BlobRef,
    ) -> io::Result<Code> {
        let path = self.path(&module, &content.hash);
        fs::rename(file, &path)?;
        Ok(self.add(module, content, stamp(&path)))
    }

    /// Records that a worker has used the code successfully.
    pub(crate) fn confirm(&mut self, module: &Hash, code: &Code) {
        if let Some(entry) = self
            .entries
            .get_mut(module)
            .filter(|entry| entry.id == code.id)
        {
            entry.verified = code.current;
        }
    }

    /// Removes damaged code, unless it has already been replaced.
    pub(crate) fn discard(&mut self, module: &Hash, code: &Code) {
        if self
            .entries
            .get(module)
            .is_some_and(|entry| entry.id == code.id)
        {
            self.entries.remove(module);
            drop(fs::remove_file(&code.path));
        }
    }

    fn add(&mut self, module: Hash, content: BlobRef, stamp: Option<Stamp>) -> Code {
        let path = self.path(&module, &content.hash);
        let code = Code {
            path,
            id: self.next_id,
            content,
            verified: stamp,
            current: stamp,
        };
        self.next_id += 1;

        if let Some(old) = self
            .entries
            .insert(module, code.clone())
            .filter(|old| old.path != code.path)
        {
            drop(fs::remove_file(old.path));
        }

        // The newest entry stays even if it exceeds the limit alone.
        let mut bytes: u64 = self.entries.values().map(|entry| entry.content.size).sum();
        while self.entries.len() > 1 && (bytes > self.bytes_max || self.entries.len() > ENTRIES_MAX)
        {
            let Some((_, oldest)) = self.entries.pop_front() else {
                break;
            };
            bytes -= oldest.content.size;
            drop(fs::remove_file(oldest.path));
        }
        code
    }

    fn path(&self, module: &Hash, checksum: &Hash) -> PathBuf {
        self.dir
            .join(format!("{}{module}-{checksum}{EXTENSION}", name_prefix()))
    }
}

/// Identifies the compiler. When wasmtime loads code it checks only its major version, so it would
/// keep using code from before a security patch. Its full version is available only as a hash.
fn name_prefix() -> String {
    let wasmtime = BuildHasherDefault::<DefaultHasher>::default()
        .hash_one(ModuleVersionStrategy::WasmtimeVersion);
    format!("v{ENGINE_VERSION}-{wasmtime:016x}-")
}

fn parse_name(name: &str) -> Option<(Hash, Hash)> {
    let (module, checksum) = name.strip_prefix(&name_prefix())?.split_once('-')?;
    module.parse().ok().zip(checksum.parse().ok())
}

fn stamp(path: &Path) -> Option<Stamp> {
    let metadata = fs::metadata(path).ok()?;
    Some((metadata.len(), metadata.modified().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn insert(cache: &mut Cache, module: u8) -> Code {
        let path = cache.partial_path();
        fs::write(&path, [module; 10]).unwrap();
        cache
            .insert(Hash([module; 32]), &path, BlobRef::of(&[module; 10]))
            .unwrap()
    }

    #[test]
    fn evicts_least_recently_used() {
        let dir = tempfile::tempdir().unwrap();
        let mut cache = Cache::open(dir.path(), 25).unwrap();
        insert(&mut cache, 1);
        insert(&mut cache, 2);
        cache.get(&Hash([1; 32])).unwrap();
        insert(&mut cache, 3);
        fs::write(cache.partial_path(), "unfinished").unwrap();
        for cache in [cache, Cache::open(dir.path(), 25).unwrap()] {
            assert_eq!(
                [1, 2, 3].map(|module| cache.contains(&Hash([module; 32]))),
                [true, false, true]
            );
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    }

    #[test]
    fn code_of_another_wasmtime_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let hash = Hash([1; 32]);
        let path = dir.path().join(format!(
            "v{ENGINE_VERSION}-0000000000000000-{hash}-{hash}{EXTENSION}"
        ));
        fs::write(&path, "code").unwrap();
        assert!(!Cache::open(dir.path(), 25).unwrap().contains(&hash) && !path.exists());
    }

    #[test]
    fn late_discard_keeps_replacement() {
        let dir = tempfile::tempdir().unwrap();
        let mut cache = Cache::open(dir.path(), 25).unwrap();
        let damaged = insert(&mut cache, 1);
        cache.discard(&Hash([1; 32]), &damaged);
        let replacement = insert(&mut cache, 1);
        cache.discard(&Hash([1; 32]), &damaged);
        assert!(replacement.path.exists());
    }
}
