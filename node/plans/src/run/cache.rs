//! The cache of results that later runs may reuse.
//!
//! It has two generations, each with an append-only file. When the current one is full, it replaces the older one, and a
//! hit in the older one is copied to the current one. The files are not synced, because a lost entry only costs a call.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use mesh30k_ledger::types::Hash;
use mesh30k_plans_core::value::Value;

/// Maximum size of one generation, in bytes.
const GENERATION_BYTES_MAX: usize = 16 << 20;
const FILES: [&str; 2] = ["cache", "cache.old"];

/// Results by reuse key. All methods block.
pub(super) struct Cache {
    dir: PathBuf,
    /// The current and the older generation. They are read at the first use, so that they do not delay the node's start.
    generations: Option<[BTreeMap<Hash, Value>; 2]>,
    current_bytes: usize,
    bytes_max: usize,
}

impl Cache {
    pub(super) fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), generations: None, current_bytes: 0, bytes_max: GENERATION_BYTES_MAX }
    }

    /// Returns a result. Its blobs may have been evicted.
    pub(super) fn get(&mut self, key: Hash) -> Option<Value> {
        let [current, older] = self.generations();
        if let Some(value) = current.get(&key) {
            return Some(value.clone());
        }
        let value = older.remove(&key)?;
        self.insert(key, value.clone());
        Some(value)
    }

    pub(super) fn insert(&mut self, key: Hash, value: Value) {
        if let Err(error) = self.append(key, value) {
            tracing::debug!(%error, "cannot cache the result of a step");
        }
    }

    fn append(&mut self, key: Hash, value: Value) -> io::Result<()> {
        // The line starts with the newline, so that an incomplete line cannot damage the next one.
        let line = [b"\n".as_slice(), &serde_json::to_vec(&(key, &value))?].concat();
        let [path, older_path] = FILES.map(|name| self.dir.join(name));
        self.generations();
        if self.current_bytes + line.len() > self.bytes_max {
            let [current, older] = self.generations();
            *older = std::mem::take(current);
            self.current_bytes = 0;
            fs::rename(&path, older_path)?;
        }
        self.generations()[0].insert(key, value);
        self.current_bytes += line.len();
        File::options().append(true).create(true).mode(0o600).open(path)?.write_all(&line)
    }

    fn generations(&mut self) -> &mut [BTreeMap<Hash, Value>; 2] {
        self.generations.get_or_insert_with(|| {
            let files = FILES.map(|name| fs::read(self.dir.join(name)).unwrap_or_default());
            self.current_bytes = files[0].len();
            files.map(|bytes| bytes.split(|byte| *byte == b'\n').flat_map(serde_json::from_slice).collect())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn used_results_survive_restarts_and_others_are_evicted() {
        let dir = tempfile::tempdir().unwrap();
        let key = |number: u8| Hash::of(&[number]);
        let open = || Cache { bytes_max: 1_000, ..Cache::new(dir.path()) };
        for number in 0..100 {
            let mut cache = open();
            cache.insert(key(number), Value::Number(number.into()));
            assert_eq!(cache.get(key(0)), Some(Value::Number(0.0)));
        }
        assert_eq!((open().get(key(1)), open().get(key(98))), (None, Some(Value::Number(98.0))));
        assert!(FILES.iter().all(|name| fs::metadata(dir.path().join(name)).unwrap().len() <= 1_000));
    }
}
