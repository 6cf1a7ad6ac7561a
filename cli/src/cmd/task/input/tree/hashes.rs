//! Stores the [`FileCache`] of each project in the user's cache directory.

use std::cmp::Reverse;
use std::fs;
use std::path::Path;

use anyhow::Result;
use mesh30k_client::blobs::FileCache;
use mesh30k_ledger::types::Hash;

use crate::files::{cache_folder, cache_path};

const FOLDER: &str = "hashes";
/// Maximum number of projects with a cache. The one that was saved longest ago gives way.
const PROJECTS_MAX: usize = 32;

/// Returns the cache for the commands whose files are in the canonical directory `top`.
pub(in crate::cmd::task) fn load(top: &Path) -> FileCache {
    match cache_path(FOLDER) {
        Ok(folder) => FileCache::load(&folder.join(file_name(top))),
        Err(_) => FileCache::default(),
    }
}

/// Saves the cache if that shortens the next command. After a failure, that command only reads the
/// files again.
pub(in crate::cmd::task) fn save(top: &Path, cache: &FileCache) {
    if cache.is_worth_saving() {
        drop(try_save(top, cache));
    }
}

fn try_save(top: &Path, cache: &FileCache) -> Result<()> {
    let folder = cache_folder(FOLDER)?;
    cache.save(&folder.join(file_name(top)))?;

    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        files.push((Reverse(entry.metadata()?.modified()?), entry.path()));
    }
    files.sort();
    for (_, path) in files.iter().skip(PROJECTS_MAX) {
        fs::remove_file(path)?;
    }
    Ok(())
}

fn file_name(top: &Path) -> String {
    Hash::of(top.as_os_str().as_encoded_bytes()).to_string()
}
