//! LRU cache of compiled WebAssembly modules.

use std::sync::{Arc, Mutex, PoisonError};

use hashlink::LinkedHashMap;
use wasmi::{Engine, Module};

/// Maximum number of cached modules. A host runs only a few kinds of tasks at a time.
const MAX_MODULES: usize = 8;
/// Maximum total binary size of the cached modules, in bytes. The compiled code is several times larger.
const MAX_SOURCE_BYTES: usize = 2 << 20;

/// A validated, compiled module with its own engine. An engine never frees compiled code, so a shared engine would grow
/// without bound.
#[derive(Debug)]
pub(super) struct Compiled {
    pub(super) engine: Engine,
    pub(super) module: Module,
    pub(super) source_bytes: usize,
}

/// A cache of compiled modules, with least-recently-used eviction.
#[derive(Debug, Default)]
pub(super) struct ModuleCache {
    /// Maps each module hash to its compiled module. The most recently used entry is last.
    entries: Mutex<LinkedHashMap<[u8; 32], Arc<Compiled>>>,
}

impl ModuleCache {
    pub(super) fn get(&self, hash: &[u8; 32]) -> Option<Arc<Compiled>> {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        entries.to_back(hash).cloned()
    }

    pub(super) fn insert(&self, hash: [u8; 32], compiled: Arc<Compiled>) {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        entries.insert(hash, compiled);
        let mut bytes: usize = entries.values().map(|compiled| compiled.source_bytes).sum();
        while entries.len() > MAX_MODULES || (bytes > MAX_SOURCE_BYTES && entries.len() > 1) {
            let Some((_, oldest)) = entries.pop_front() else { break };
            bytes = bytes.saturating_sub(oldest.source_bytes);
        }
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.entries.lock().unwrap().len()
    }
}
