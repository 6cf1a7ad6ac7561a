//! The cache of results that later runs may reuse.
//!
//! It has two generations, each with a journal. When the current one is full, it replaces the older
//! one, and a hit in the older one is copied to the current one. Appends are not synced, because a
//! lost entry only costs a call. For the same reason, a damaged generation is renamed and the cache
//! continues without it.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use mesh30k_ledger::types::Hash;
use mesh30k_plans_core::value::Value;
use mesh30k_platform::files::journal::{Format, Journal};

/// A generation is full at this size, in bytes. Its last entry may exceed it.
const GENERATION_BYTES_MAX: u64 = 16 << 20;
const CURRENT_FILE: &str = "cache";
const OLDER_FILE: &str = "cache.old";
const DAMAGED_FILE: &str = "cache.damaged";
const FORMAT: Format = Format {
    name: "plan-cache",
    version: 1,
};

/// Results by reuse key. All methods block.
pub(super) struct Cache {
    dir: PathBuf,
    /// The current and the older generation. They are read at the first use, so that they do not
    /// delay the node's start.
    generations: Option<[Generation; 2]>,
    bytes_max: u64,
}

#[derive(Default)]
struct Generation {
    /// `None` until the generation has a file.
    journal: Option<Journal<(Hash, Value)>>,
    results: BTreeMap<Hash, Value>,
}

impl Cache {
    pub(super) fn new(dir: &Path) -> Self {
        Self {
            dir: dir.to_owned(),
            generations: None,
            bytes_max: GENERATION_BYTES_MAX,
        }
    }

    /// Returns a result. Its blobs may have been evicted.
    pub(super) fn get(&mut self, key: Hash) -> Option<Value> {
        let [current, older] = self.generations();
        if let Some(value) = current.results.get(&key) {
            return Some(value.clone());
        }
        let value = older.results.remove(&key)?;
        self.insert(key, value.clone());
        Some(value)
    }

    pub(super) fn insert(&mut self, key: Hash, value: Value) {
        if let Err(error) = self.append(key, value) {
            tracing::debug!(%error, "cannot cache the result of a step");
        }
    }

    fn append(&mut self, key: Hash, value: Value) -> io::Result<()> {
        let path = self.dir.join(CURRENT_FILE);
        let older_path = self.dir.join(OLDER_FILE);
        let bytes_max = self.bytes_max;
        let [current, older] = self.generations();

        if current
            .journal
            .as_ref()
            .is_some_and(|journal| journal.bytes() >= bytes_max)
        {
            fs::rename(&path, older_path)?;
            *older = Generation {
                journal: None,
                ..std::mem::take(current)
            };
        }

        let records = [(key, value)];
        match &mut current.journal {
            Some(journal) => journal.append(&records).map_err(io::Error::other)?,
            None => {
                current.journal =
                    Some(Journal::create(path, FORMAT, &records).map_err(io::Error::other)?)
            }
        }
        current.results.extend(records);
        Ok(())
    }

    fn generations(&mut self) -> &mut [Generation; 2] {
        self.generations.get_or_insert_with(|| {
            [CURRENT_FILE, OLDER_FILE].map(|name| Generation::load(&self.dir, name))
        })
    }
}

impl Generation {
    fn load(dir: &Path, name: &str) -> Self {
        match Journal::open(dir.join(name), FORMAT) {
            Ok((journal, records)) => Self {
                journal: Some(journal),
                results: records.into_iter().collect(),
            },
            Err(error) if error.is_not_found() => Self::default(),
            Err(error) => {
                let renamed = fs::rename(dir.join(name), dir.join(DAMAGED_FILE));
                tracing::warn!(%error, ?renamed, "cannot read cached results; renaming the file to {DAMAGED_FILE}");
                Self::default()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn used_results_survive_restarts_and_others_are_evicted() {
        let dir = tempfile::tempdir().unwrap();
        let key = |number: u8| Hash::of(&[number]);
        let open = || Cache {
            bytes_max: 1_000,
            ..Cache::new(dir.path())
        };
        for number in 0..100 {
            let mut cache = open();
            cache.insert(key(number), Value::Number(number.into()));
            assert_eq!(cache.get(key(0)), Some(Value::Number(0.0)));
        }
        assert_eq!(
            (open().get(key(1)), open().get(key(98))),
            (None, Some(Value::Number(98.0)))
        );
        let entry_bytes_max = 120;
        for name in [CURRENT_FILE, OLDER_FILE] {
            assert!(fs::metadata(dir.path().join(name)).unwrap().len() < 1_000 + entry_bytes_max);
        }
    }

    #[test]
    fn damaged_generation_is_kept_and_caching_continues() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(CURRENT_FILE), "damaged").unwrap();
        Cache::new(dir.path()).insert(Hash::ZERO, Value::Number(1.0));
        assert_eq!(
            Cache::new(dir.path()).get(Hash::ZERO),
            Some(Value::Number(1.0))
        );
        assert_eq!(fs::read(dir.path().join(DAMAGED_FILE)).unwrap(), b"damaged");
    }
}
