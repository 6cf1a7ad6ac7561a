//! The snapshots of the last few environments, so that a second submission only checks for changes.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::Hash;
use mesh30k_native::environment::LocalTools;
use mesh30k_native::{own_helper, remove_tree};
use serde::{Deserialize, Serialize};

use super::index::Verdicts;
use super::snapshot::Snapshot;
use crate::files::{cache_folder, read_if_present, replace};
use crate::output::note;

const ENTRIES_MAX: usize = 16;
const STATE: &str = "snapshot.json";
const VERDICTS: &str = "verdicts.json";
const WHEELS: &str = "wheels";
const TOOLS: &str = "tools";
/// It is locked while a command uses the entry, and its modification time is that of the last use.
const LOCK: &str = "lock";

/// The directory of one environment. Other commands wait while this value exists.
pub(super) struct Entry {
    dir: PathBuf,
    _lock: File,
}

#[derive(Serialize, Deserialize)]
struct State {
    fingerprint: Hash,
    snapshot: Snapshot,
}

impl Entry {
    /// `key` names the environment, whatever its content.
    pub(super) fn open(key: Hash) -> Result<Self> {
        Self::open_in(&cache_folder("environments")?.canonicalize()?, key)
    }

    pub(super) fn open_in(root: &Path, key: Hash) -> Result<Self> {
        let dir = root.join(key.short());
        fs::create_dir_all(&dir)?;
        let lock = File::create(dir.join(LOCK))?;
        lock.lock()?;
        evict(root)?;
        Ok(Self { dir, _lock: lock })
    }

    /// Returns package managers that work in this entry, and can also read `readable`.
    pub(super) fn tools(&self, readable: Vec<PathBuf>) -> Result<LocalTools> {
        Ok(LocalTools::new(
            own_helper()?,
            &self.dir.join(TOOLS),
            readable,
        )?)
    }

    /// Deletes what the package managers have downloaded and built.
    pub(super) fn remove_tools(&self) -> io::Result<()> {
        remove_tree(&self.dir.join(TOOLS))
    }

    /// Returns the file of a package's wheel. No confined program can write there.
    pub(super) fn wheel_path(&self, name: &str) -> PathBuf {
        self.dir.join(WHEELS).join(name)
    }

    /// Calls `compare` with the verdicts that it has left the last time.
    pub(super) fn with_verdicts<T>(&self, compare: impl FnOnce(&mut Verdicts) -> T) -> Result<T> {
        let path = self.dir.join(VERDICTS);
        let known = read_if_present(&path)?.and_then(|json| serde_json::from_slice(&json).ok());
        let mut verdicts = known.unwrap_or_default();
        let result = compare(&mut verdicts);
        replace(&path, &serde_json::to_string(&verdicts)?)?;
        Ok(result)
    }

    /// Returns the snapshot with this `fingerprint`, and calls `take` if the entry has none.
    pub(super) fn get_or_take(
        &self,
        fingerprint: Hash,
        take: impl FnOnce() -> Result<Snapshot>,
    ) -> Result<Snapshot> {
        let path = self.dir.join(STATE);
        // Another release may have written it.
        let state = read_if_present(&path)?.and_then(|json| serde_json::from_slice(&json).ok());
        if let Some(State {
            fingerprint: known,
            snapshot,
        }) = state
            && known == fingerprint
            && snapshot.lifetime.is_none_or(|limit| age(&path) < limit)
        {
            return Ok(snapshot);
        }

        remove_tree(&path)?;
        remove_tree(&self.dir.join(WHEELS))?;
        fs::create_dir(self.dir.join(WHEELS))?;
        let state = State {
            fingerprint,
            snapshot: take()?,
        };
        replace(&path, &serde_json::to_string(&state)?)?;
        Ok(state.snapshot)
    }

    /// Uploads what the node lacks of the wheels in this entry's `snapshot`.
    pub(super) fn upload(&self, client: &ApiClient, snapshot: &Snapshot) -> Result<()> {
        for notice in &snapshot.notices {
            note(notice);
        }
        if snapshot.wheels.is_empty() {
            return Ok(());
        }

        let missing = client.missing_blobs(snapshot.wheels.values().copied().collect())?;
        for (name, blob) in &snapshot.wheels {
            if missing.contains(blob) {
                client
                    .put_blob_file(&self.wheel_path(name))
                    .with_context(|| format!("cannot store the wheel of {name}"))?;
            }
        }
        Ok(())
    }
}

/// Returns the time since a file was written. If that is unknown, the file counts as very old.
fn age(path: &Path) -> Duration {
    let modified = path.metadata().and_then(|file| file.modified()).ok();
    modified
        .and_then(|time| time.elapsed().ok())
        .unwrap_or(Duration::MAX)
}

/// Deletes the least recently used entries, unless a command is using them.
fn evict(root: &Path) -> io::Result<()> {
    let mut dirs = fs::read_dir(root)?
        .map(|entry| Ok(entry?.path()))
        .collect::<io::Result<Vec<_>>>()?;
    dirs.sort_by_cached_key(|dir| age(&dir.join(LOCK)));
    for dir in dirs.iter().skip(ENTRIES_MAX) {
        if let Ok(lock) = File::open(dir.join(LOCK))
            && lock.try_lock().is_ok()
        {
            remove_tree(dir)?;
        }
    }
    Ok(())
}
