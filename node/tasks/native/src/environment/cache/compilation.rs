//! Accounts for the bytecode that is added to an environment after its build.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::sync::Arc;

use mesh30k_ledger::types::Hash;
use mesh30k_types::failure::Failure;
use tokio::sync::SemaphorePermit;
use tokio::task::spawn_blocking;

use super::{Cache, discard, marker_path, seal};

/// The file beside a prefix that says that it needs no further compilation.
const COMPILED: &str = "compiled";

impl Cache {
    /// Returns false once an environment is compiled, or this process has tried that.
    pub(in crate::environment) fn may_lack_bytecode(&self, key: Hash) -> bool {
        let is_claimed = self.state().claimed.contains(&key);
        !is_claimed && !self.entry_dir(key).join(COMPILED).exists()
    }

    /// Returns true for the first caller only.
    pub(in crate::environment) fn claim_compilation(&self, key: Hash) -> bool {
        self.state().claimed.insert(key)
    }

    pub(in crate::environment) async fn compilation_turn(&self) -> io::Result<SemaphorePermit<'_>> {
        self.compilations.acquire().await.map_err(io::Error::other)
    }

    /// Returns how much of the quota the environments in use leave.
    pub(in crate::environment) fn room_bytes(&self) -> u64 {
        let state = self.state();
        let entries = state.ready.iter();
        let in_use = entries.filter(|entry| Arc::strong_count(&entry.prefix.0) > 1);
        in_use.fold(self.quota_bytes, |room, entry| {
            room.saturating_sub(entry.bytes)
        })
    }

    /// Measures an environment again, and evicts others to make room. The caller must hold its
    /// prefix. Unless the compilation `is_final`, it is repeated after a restart.
    pub(in crate::environment) async fn finish_compilation(
        self: &Arc<Self>,
        key: Hash,
        is_final: bool,
    ) -> Result<(), Failure> {
        let cache = Arc::clone(self);
        let finish = move || {
            let dir = cache.entry_dir(key);
            cache.resize(key, seal(&dir)?)?;
            if is_final {
                fs::write(dir.join(COMPILED), [])?;
            }
            Ok(())
        };
        spawn_blocking(finish).await.map_err(io::Error::other)?
    }

    fn resize(&self, key: Hash, bytes: u64) -> io::Result<()> {
        let mut state = self.state();
        if let Some(entry) = state.ready.iter_mut().find(|entry| entry.key == key) {
            entry.bytes = bytes;
        }

        // Truncating the marker would lose the environment in a crash.
        let mut marker = File::options()
            .write(true)
            .open(marker_path(&self.dir, key))?;
        marker.write_all(&bytes.to_le_bytes())?;

        // If other environments have come into use meanwhile, the next build evicts them.
        let victims = state.victims(self.quota_bytes).unwrap_or_default();
        let evicted: Vec<_> = victims
            .into_iter()
            .map(|victim| self.evict(&mut state, victim))
            .collect();

        drop(state);
        for path in evicted {
            discard(&path?);
        }
        Ok(())
    }
}
