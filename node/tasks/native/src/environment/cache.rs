//! An LRU cache of built environments, with one build at a time for each lock hash.
//!
//! An environment contains its own absolute path, so it cannot be built elsewhere and renamed. It
//! is built in `HASH/prefix`, and counts only once the marker `HASH.ready` exists. The marker holds
//! the size in bytes, and its modification time is that of the last use. [`Caches`] keeps the
//! writable caches of jobs in the same way.

mod compilation;
mod writable;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use mesh30k_ledger::types::Hash;
use mesh30k_platform::disk::sync_files;
use mesh30k_types::failure::Failure;
use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_NOW, utimensat};
use tokio::sync::{Semaphore, watch};
use tokio::task::spawn_blocking;

pub use self::writable::{CacheLease, Caches};
use crate::part_dir::remove_tree;
use crate::pool::WriteLease;

/// The subdirectory of a build that is kept.
pub(super) const PREFIX: &str = "prefix";
/// Maximum number of concurrent builds. Further ones wait.
const BUILDS_MAX: usize = 2;
/// Maximum number of builds that run, wait or have recently failed.
const PENDING_MAX: usize = 64;
/// For this long after a build has failed, parts get its failure instead of another build.
const FAILURE_TTL: Duration = Duration::from_secs(60);
/// Each file and directory counts with at least this size, in bytes.
const BLOCK_BYTES: u64 = 4_096;

/// The directory of a built environment. It is not evicted while a clone of this value exists.
#[derive(Clone, Debug)]
pub struct Prefix(Arc<PathBuf>);

impl Prefix {
    /// Returns the absolute path. A job must see the directory at this same path.
    pub fn path(&self) -> &Path {
        &self.0
    }
}

/// The outcome of a build, once it has one. Each receiver is a job that waits for it.
type Outcome = Option<Result<Prefix, Failure>>;

/// An environment, or a subscription to its build.
pub(super) enum Lookup {
    Ready(Prefix),
    Pending(watch::Receiver<Outcome>),
}

impl Lookup {
    /// Returns `None` if the build was dropped.
    pub(super) async fn wait(self) -> Outcome {
        match self {
            Self::Ready(prefix) => Some(Ok(prefix)),
            Self::Pending(mut build) => build.wait_for(Option::is_some).await.ok()?.clone(),
        }
    }
}

/// Keeps a build among the pending ones, so that no other uses its directory.
struct PendingBuild {
    cache: Arc<Cache>,
    key: Hash,
}

impl Drop for PendingBuild {
    fn drop(&mut self) {
        self.cache.state().pending.remove(&self.key);
    }
}

pub(super) struct Cache {
    dir: PathBuf,
    quota_bytes: u64,
    state: Mutex<State>,
    builds: Semaphore,
    /// One environment at a time is compiled in the background.
    compilations: Semaphore,
    temporaries: AtomicU64,
}

struct State {
    /// The least recently used comes first.
    ready: Vec<Entry>,
    pending: BTreeMap<Hash, watch::Sender<Outcome>>,
    /// The ready entries whose compilation this process has started, or found unnecessary.
    claimed: BTreeSet<Hash>,
}

struct Entry {
    key: Hash,
    prefix: Prefix,
    bytes: u64,
}

impl State {
    /// Returns the unused entries to evict so that at most `kept_bytes_max` remain, or `None` if
    /// they are too few.
    fn victims(&self, kept_bytes_max: u64) -> Option<Vec<Hash>> {
        let mut kept_bytes = self
            .ready
            .iter()
            .map(|entry| entry.bytes)
            .fold(0, u64::saturating_add);
        let mut unused = self
            .ready
            .iter()
            .filter(|entry| Arc::strong_count(&entry.prefix.0) == 1);
        let mut victims = Vec::new();
        while kept_bytes > kept_bytes_max {
            let victim = unused.next()?;
            kept_bytes = kept_bytes.saturating_sub(victim.bytes);
            victims.push(victim.key);
        }
        Some(victims)
    }
}

impl Cache {
    /// Loads the complete environments that fit the quota, and deletes everything else. Blocks.
    pub(super) fn open(dir: &Path, quota_bytes: u64) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        let dir = dir.canonicalize()?;
        let paths = fs::read_dir(&dir)?
            .map(|entry| Ok(entry?.path()))
            .collect::<io::Result<Vec<_>>>()?;

        let key_of = |path: &Path| path.file_stem()?.to_str()?.parse::<Hash>().ok();
        let mut by_last_use = BTreeMap::new();
        for marker in paths.iter().filter(|path| {
            path.extension()
                .is_some_and(|extension| extension == "ready")
        }) {
            let prefix = marker.with_extension("").join(PREFIX);
            // A marker of another length was interrupted by a crash.
            let bytes = fs::read(marker)?.try_into().map(u64::from_le_bytes);
            if let (Some(key), Ok(bytes), true) = (key_of(marker), bytes, prefix.is_dir()) {
                let entry = Entry {
                    key,
                    prefix: Prefix(Arc::new(prefix)),
                    bytes,
                };
                by_last_use.insert((marker.metadata()?.modified()?, key), entry);
            }
        }

        let mut state = State {
            ready: by_last_use.into_values().collect(),
            pending: BTreeMap::new(),
            claimed: BTreeSet::new(),
        };
        for victim in state.victims(quota_bytes).into_iter().flatten() {
            fs::remove_file(marker_path(&dir, victim))?;
            state.ready.retain(|entry| entry.key != victim);
        }

        let ready_keys: BTreeSet<_> = state.ready.iter().map(|entry| entry.key).collect();
        for path in &paths {
            if key_of(path).is_none_or(|key| !ready_keys.contains(&key)) {
                discard(path);
            }
        }

        let builds = Semaphore::new(BUILDS_MAX);
        Ok(Self {
            dir,
            quota_bytes,
            state: Mutex::new(state),
            builds,
            compilations: Semaphore::new(1),
            temporaries: AtomicU64::new(0),
        })
    }

    pub(super) const fn quota_bytes(&self) -> u64 {
        self.quota_bytes
    }

    /// Returns an unused path, which is deleted at the next start.
    pub(super) fn temporary_path(&self) -> PathBuf {
        self.dir.join(format!(
            "temporary-{}",
            self.temporaries.fetch_add(1, Ordering::Relaxed)
        ))
    }

    pub(super) fn contains(&self, key: Hash) -> bool {
        self.state().ready.iter().any(|entry| entry.key == key)
    }

    pub(super) fn get(&self, key: Hash) -> Option<Lookup> {
        self.look_up(&mut self.state(), key)
    }

    /// Waits for an environment, and starts `build` unless the key is known. It gets a directory,
    /// in which it must create [`PREFIX`], and a lease for the programs that write there.
    ///
    /// A build is dropped when its last waiter leaves. Its directory stays until the lease ends.
    pub(super) async fn get_or_build<F>(
        self: &Arc<Self>,
        key: Hash,
        build: impl FnOnce(PathBuf, WriteLease) -> F,
    ) -> Result<Prefix, Failure>
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let (sender, receiver) = watch::channel(None);
        while let Some(lookup) = self.look_up_or_enter(key, &sender)? {
            if let Some(outcome) = lookup.wait().await {
                return outcome;
            }
        }

        let pending = PendingBuild {
            cache: Arc::clone(self),
            key,
        };
        let (leases, lease) = watch::channel(());
        let build = Box::pin(build(self.entry_dir(key), lease));
        tokio::spawn(async move {
            let filled = pending
                .cache
                .fill(key, build, leases, sender.closed())
                .await;
            let Some(outcome) = filled.transpose() else {
                return;
            };

            let has_failed = outcome.is_err();
            sender.send_replace(Some(
                outcome.map_err(|failure| failure.context("cannot build the environment")),
            ));
            if has_failed {
                tokio::time::sleep(FAILURE_TTL).await;
            }
            drop(pending);
        });

        let outcome = Lookup::Pending(receiver).wait().await;
        outcome
            .ok_or_else(|| Failure::unavailable("the build of the environment was interrupted"))?
    }

    /// Looks up a key. If it is unknown, registers `sender` as its pending build and returns
    /// `None`.
    fn look_up_or_enter(
        &self,
        key: Hash,
        sender: &watch::Sender<Outcome>,
    ) -> Result<Option<Lookup>, Failure> {
        let mut state = self.state();
        if let Some(lookup) = self.look_up(&mut state, key) {
            return Ok(Some(lookup));
        }
        if state.pending.len() >= PENDING_MAX {
            return Err(Failure::busy(format!(
                "{PENDING_MAX} environments are being built or have just failed"
            )));
        }
        state.pending.insert(key, sender.clone());
        Ok(None)
    }

    fn look_up(&self, state: &mut State, key: Hash) -> Option<Lookup> {
        let Some(position) = state.ready.iter().position(|entry| entry.key == key) else {
            return Some(Lookup::Pending(state.pending.get(&key)?.subscribe()));
        };

        let entry = state.ready.remove(position);
        let prefix = entry.prefix.clone();
        state.ready.push(entry);

        // The marker's time stores the LRU order across restarts.
        let now = Timespec {
            tv_sec: 0,
            tv_nsec: UTIME_NOW,
        };
        let times = Timestamps {
            last_access: now,
            last_modification: now,
        };
        if let Err(error) = utimensat(CWD, marker_path(&self.dir, key), &times, AtFlags::empty()) {
            tracing::debug!(%key, %error, "cannot record the use of an environment");
        }
        Some(Lookup::Ready(prefix))
    }

    /// Builds an environment and adds it. Returns `None` if `unwanted` completes first.
    async fn fill(
        self: &Arc<Self>,
        key: Hash,
        build: impl Future<Output = Result<(), Failure>>,
        leases: watch::Sender<()>,
        unwanted: impl Future<Output = ()>,
    ) -> Result<Option<Prefix>, Failure> {
        let dir = self.entry_dir(key);
        let queued_build = async {
            let permit = self.builds.acquire().await.map_err(io::Error::other)?;
            remove(dir.clone()).await?;
            Ok::<_, Failure>((permit, build.await))
        };
        let Some(finished) = unless(unwanted, queued_build).await else {
            tracing::debug!(%key, "dropped a build that no job waits for");
            leases.closed().await;
            remove(dir).await?;
            return Ok(None);
        };

        let (_permit, built) = finished?;
        let cache = Arc::clone(self);
        let finish = move || {
            built
                .and_then(|()| cache.commit(key, seal(&dir)?))
                .inspect_err(|_| discard(&dir))
        };
        spawn_blocking(finish)
            .await
            .map_err(io::Error::other)?
            .map(Some)
    }

    /// Makes room for a finished build, and adds it. Blocks.
    fn commit(&self, key: Hash, bytes: u64) -> Result<Prefix, Failure> {
        let needed_mib = bytes.div_ceil(1 << 20);
        let sizes = format!(
            "it needs {needed_mib} MiB, and native.environments_mib is {}",
            self.quota_bytes >> 20
        );
        let Some(others_bytes_max) = self.quota_bytes.checked_sub(bytes) else {
            return Err(Failure::declined(format!(
                "{sizes}; use fewer packages, or raise that setting on the host"
            )));
        };

        let mut state = self.state();
        let victims = state.victims(others_bytes_max);
        let victims = victims
            .ok_or_else(|| Failure::busy(format!("{sizes}, but other environments are in use")))?;
        let mut evicted = Vec::new();
        for victim in victims {
            evicted.push(self.evict(&mut state, victim)?);
        }

        fs::write(marker_path(&self.dir, key), bytes.to_le_bytes())?;
        let prefix = Prefix(Arc::new(self.entry_dir(key).join(PREFIX)));
        state.ready.push(Entry {
            key,
            prefix: prefix.clone(),
            bytes,
        });

        // Deleting files is slow, so release the lock first.
        drop(state);
        for path in evicted.iter() {
            discard(path);
        }
        Ok(prefix)
    }

    /// Removes an entry, and returns the directory to discard. The slow deletion then needs no
    /// lock.
    fn evict(&self, state: &mut State, key: Hash) -> io::Result<PathBuf> {
        state.ready.retain(|entry| entry.key != key);
        state.claimed.remove(&key);
        fs::remove_file(marker_path(&self.dir, key))?;
        let path = self.temporary_path();
        fs::rename(self.entry_dir(key), &path)?;
        Ok(path)
    }

    fn entry_dir(&self, key: Hash) -> PathBuf {
        self.dir.join(key.to_string())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// Drives `work`, but drops it and returns `None` if `unwanted` completes first.
pub(super) async fn unless<T>(
    unwanted: impl Future<Output = ()>,
    work: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        done = work => Some(done),
        () = unwanted => None,
    }
}

fn marker_path(dir: &Path, key: Hash) -> PathBuf {
    dir.join(format!("{key}.ready"))
}

/// Deletes all of a build but its prefix, flushes that to disk, and returns its size in bytes.
/// Blocks.
fn seal(dir: &Path) -> Result<u64, Failure> {
    let prefix = dir.join(PREFIX);
    // Jobs can read whatever this path leads to.
    if !prefix.symlink_metadata()?.is_dir() {
        return Err(Failure::invalid(
            "a package has replaced the environment's directory",
        ));
    }

    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path != prefix {
            remove_tree(&path)?;
        }
    }

    let mut bytes = 0_u64;
    let mut linked_inodes = BTreeSet::new();
    let mut opened = Vec::new();
    let mut unsynced = Vec::new();
    let mut unvisited = vec![prefix];
    while let Some(path) = unvisited.pop() {
        let metadata = path.symlink_metadata()?;
        // An image may have hundreds of hard links to one file.
        let is_counted =
            metadata.is_file() && metadata.nlink() > 1 && !linked_inodes.insert(metadata.ino());
        let content_bytes = if is_counted {
            0
        } else {
            metadata.blocks().saturating_mul(512)
        };
        bytes = bytes.saturating_add(content_bytes.max(BLOCK_BYTES));
        if is_counted || !(metadata.is_dir() || metadata.is_file()) {
            continue;
        }

        // An image may also have entries that not even their owner can read.
        let needed_mode = if metadata.is_dir() { 0o500 } else { 0o400 };
        if metadata.mode() & needed_mode != needed_mode {
            fs::set_permissions(&path, Permissions::from_mode(metadata.mode() | needed_mode))?;
            opened.push((path.clone(), metadata.permissions()));
        }

        if metadata.is_dir() {
            for entry in fs::read_dir(&path)? {
                unvisited.push(entry?.path());
            }
        }
        unsynced.push(path);
    }

    sync_files(dir, &unsynced)?;
    for (path, permissions) in opened.into_iter().rev() {
        fs::set_permissions(path, permissions)?;
    }
    Ok(bytes)
}

/// Deletes a file or a directory, if it exists. It follows no symbolic link.
pub(super) async fn remove(path: PathBuf) -> io::Result<()> {
    spawn_blocking(move || remove_tree(&path)).await?
}

/// Deletes what nothing depends on. After an error, the next start tries again.
fn discard(path: &Path) {
    if let Err(error) = remove_tree(path) {
        tracing::warn!(path = %path.display(), %error, "cannot delete an unused environment or cache");
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn build_ends_with_its_last_waiter_and_can_start_again() {
        let dir = tempfile::tempdir().unwrap();
        let cache = Arc::new(Cache::open(dir.path(), 1 << 20).unwrap());
        let key = Hash::of(b"image");
        let (started, has_started) = oneshot::channel();
        let (alive, mut has_ended) = oneshot::channel::<()>();
        let endless = cache.get_or_build(key, |dir, lease| async move {
            let _alive = alive;
            fs::create_dir(&dir).unwrap();
            started.send((dir, lease)).unwrap();
            std::future::pending().await
        });

        // The first waiter leaves once a second one has come.
        let ((build_dir, lease), second) = tokio::select! {
            outcome = endless => panic!("{outcome:?}"),
            both = async { (has_started.await.unwrap(), cache.get(key)) } => both,
        };
        tokio::task::yield_now().await;
        assert_eq!(
            has_ended.try_recv(),
            Err(oneshot::error::TryRecvError::Empty)
        );

        drop(second);
        has_ended.await.unwrap_err();

        // The directory stays for as long as a helper may write there.
        fs::write(build_dir.join("late"), "").unwrap();
        drop(lease);
        let built = cache.get_or_build(key, |dir, _| async move {
            Ok(fs::create_dir_all(dir.join(PREFIX))?)
        });
        assert!(built.await.unwrap().path().is_dir());
    }
}
