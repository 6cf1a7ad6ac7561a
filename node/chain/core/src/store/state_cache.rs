//! In-memory cache of the final state: all Merkle tree pages, and recently read records.
//!
//! A page is a group of inner tree nodes and can be recomputed from the leaf buckets below it.
//! Every block changes pages on all levels, so persisting them would dominate the writes of a
//! block. Instead, they are rebuilt on first use, which also verifies the whole tree against its
//! root.

use std::collections::HashMap;

use mesh30k_ledger::smt::{is_page, rebuild_pages};
use mesh30k_ledger::state::{ChangeSet, StateError, StateRead};
use parking_lot::{Mutex, RwLock};

/// Default size of the record cache in bytes, including overhead.
pub(crate) const RECORDS_BYTES: usize = 4 << 20;
/// Overhead per cached record in bytes, in addition to its key and value.
const RECORD_BYTES: usize = 96;

type Pages = HashMap<Vec<u8>, Vec<u8>>;
/// A record's value, or `None` if the key does not exist.
type Value = Option<Vec<u8>>;

/// The in-memory part of the final state.
pub(crate) struct StateCache {
    /// `None` until the state is first used.
    pages: RwLock<Option<Pages>>,
    records: Mutex<Records>,
}

impl StateCache {
    /// Creates an empty cache that holds at most `records_bytes` of records.
    pub(crate) fn new(records_bytes: usize) -> Self {
        Self {
            pages: RwLock::default(),
            records: Mutex::new(Records::new(records_bytes)),
        }
    }

    /// Builds the tree pages if they are not built yet. `state` must be the state that this cache
    /// belongs to.
    pub(crate) fn prepare(&self, state: &dyn StateRead) -> Result<(), StateError> {
        // Hold the lock throughout, so that no block is committed during the rebuild.
        let mut pages = self.pages.write();
        if pages.is_none() {
            let mut rebuilt = Pages::new();
            rebuild_pages(state, |key, page| drop(rebuilt.insert(key, page)))?;
            *pages = Some(rebuilt);
        }
        Ok(())
    }

    /// Calls `see` with a tree page of `state`, if the page exists.
    pub(crate) fn view_page(
        &self,
        state: &dyn StateRead,
        key: &[u8],
        visit: &mut dyn FnMut(&[u8]),
    ) -> Result<(), StateError> {
        let mut pages = self.pages.read();
        if pages.is_none() {
            drop(pages);
            self.prepare(state)?;
            pages = self.pages.read();
        }
        if let Some(page) = pages.as_ref().and_then(|pages| pages.get(key)) {
            visit(page);
        }
        Ok(())
    }

    /// Calls `visit` with a record, if it exists. Uses `read` on a cache miss.
    pub(crate) fn view_record(
        &self,
        key: &[u8],
        visit: &mut dyn FnMut(&[u8]),
        read: impl FnOnce() -> Result<Value, StateError>,
    ) -> Result<(), StateError> {
        let writes = {
            let mut records = self.records.lock();
            if let Some(value) = records.get(key) {
                if let Some(value) = value.as_deref() {
                    visit(value);
                }
                return Ok(());
            }
            records.writes
        };
        let value = read()?;
        if let Some(value) = value.as_deref() {
            visit(value);
        }
        let mut records = self.records.lock();
        // Do not cache the value if a concurrent write may have made it stale.
        if records.writes == writes {
            records.keep(key.to_vec(), value);
        }
        Ok(())
    }

    /// Batch version of [`Self::view_record`]. Calls `visit` with each key's index and value, and
    /// reads all cache misses at once.
    pub(crate) fn view_records(
        &self,
        keys: &[&[u8]],
        visit: &mut dyn FnMut(usize, &[u8]),
        read: impl FnOnce(&[&[u8]]) -> Result<Vec<Value>, StateError>,
    ) -> Result<(), StateError> {
        let mut places = Vec::new();
        let mut missing = Vec::new();
        let writes = {
            let mut records = self.records.lock();
            for (place, key) in keys.iter().enumerate() {
                match records.get(key) {
                    Some(value) => {
                        if let Some(value) = value.as_deref() {
                            visit(place, value);
                        }
                    }
                    None => {
                        places.push(place);
                        missing.push(*key);
                    }
                }
            }
            records.writes
        };
        if missing.is_empty() {
            return Ok(());
        }

        let values = read(&missing)?;
        for (place, value) in places.iter().zip(&values) {
            if let Some(value) = value.as_deref() {
                visit(*place, value);
            }
        }

        // After a write in between, the values that were read may be stale.
        let mut records = self.records.lock();
        if records.writes == writes {
            for (key, value) in missing.iter().zip(values) {
                records.keep(key.to_vec(), value);
            }
        }
        Ok(())
    }

    /// Calls `write` to persist `changes`, then applies them to the cache. Page reads are blocked
    /// meanwhile.
    pub(crate) fn change<E>(
        &self,
        changes: &ChangeSet,
        write: impl FnOnce() -> Result<(), E>,
    ) -> Result<(), E> {
        let mut pages = self.pages.write();
        self.records.lock().writes += 1;
        write()?;
        let mut records = self.records.lock();
        records.writes += 1;
        for (key, value) in changes {
            if !is_page(key) {
                records.update_if_cached(key, value);
            } else if let Some(pages) = pages.as_mut() {
                match value {
                    Some(value) => pages.insert(key.clone(), value.clone()),
                    None => pages.remove(key),
                };
            }
        }
        Ok(())
    }

    /// Like [`Self::change`], but replaces the whole state.
    pub(crate) fn replace<E>(
        &self,
        state: &ChangeSet,
        write: impl FnOnce() -> Result<(), E>,
    ) -> Result<(), E> {
        let mut pages = self.pages.write();
        self.records.lock().writes += 1;
        write()?;
        let mut records = self.records.lock();
        *records = Records {
            writes: records.writes + 1,
            ..Records::new(records.bytes_max)
        };
        let entries = state.iter().filter(|(key, _)| is_page(key));
        *pages = Some(
            entries
                .filter_map(|(key, value)| Some((key.clone(), value.clone()?)))
                .collect(),
        );
        Ok(())
    }
}

/// A two-generation approximation of an LRU cache. A hit moves the record to the young generation.
/// When the young generation reaches half the capacity, it becomes the old generation and the
/// previous old generation is dropped.
struct Records {
    young: HashMap<Vec<u8>, Value>,
    old: HashMap<Vec<u8>, Value>,
    /// Size of the young generation.
    bytes: usize,
    /// Capacity of both generations together.
    bytes_max: usize,
    /// Incremented at the start and at the end of each write.
    writes: u64,
}

impl Records {
    fn new(bytes_max: usize) -> Self {
        Self {
            young: HashMap::new(),
            old: HashMap::new(),
            bytes: 0,
            bytes_max,
            writes: 0,
        }
    }

    fn get(&mut self, key: &[u8]) -> Option<&Value> {
        if let Some((key, value)) = self.old.remove_entry(key) {
            self.keep(key, value);
        }
        self.young.get(key).or_else(|| self.old.get(key))
    }

    fn keep(&mut self, key: Vec<u8>, value: Value) {
        self.bytes += RECORD_BYTES + key.len() + value.as_ref().map_or(0, Vec::len);
        self.young.insert(key, value);
        if self.bytes > self.bytes_max / 2 {
            self.old = std::mem::take(&mut self.young);
            self.bytes = 0;
        }
    }

    /// Updates a record if it is cached. Writes never add records to the cache.
    fn update_if_cached(&mut self, key: &[u8], value: &Value) {
        for generation in [&mut self.young, &mut self.old] {
            if let Some(cached) = generation.get_mut(key) {
                cached.clone_from(value);
            }
        }
    }
}

#[cfg(test)]
mod tests;
