//! The cache of results that later runs may reuse.
//!
//! It has two generations. When the current one is full, it replaces the older one, and a hit in
//! the older one is copied to the current one. Writes are not synced, because a lost entry only
//! costs a call. For the same reason, an entry that cannot be read counts as a miss.

use mesh30k_home::store::{Batch, Store, StoreError, Table};
use mesh30k_ledger::types::Hash;
use mesh30k_plans_core::value::Value;

/// A generation is full at this size, in bytes. Its last entry may exceed it.
const GENERATION_BYTES_MAX: usize = 16 << 20;

/// Results by reuse key. All methods block.
pub(super) struct Cache {
    store: Store,
    /// It is read at the first use, so that it does not delay the node's start.
    current: Option<Generation>,
    bytes_max: usize,
}

#[derive(Clone, Copy, Default)]
struct Generation {
    number: u64,
    /// The size of its keys and values.
    bytes: usize,
}

impl Cache {
    pub(super) const fn new(store: Store) -> Self {
        Self {
            store,
            current: None,
            bytes_max: GENERATION_BYTES_MAX,
        }
    }

    /// Returns a result. Its blobs may have been evicted.
    pub(super) fn get(&mut self, key: Hash) -> Option<Value> {
        self.read(key).unwrap_or_else(|error| {
            tracing::warn!(rate_limited = true, %error, "cannot read a cached result");
            None
        })
    }

    pub(super) fn insert(&mut self, key: Hash, value: &Value) {
        if let Err(error) = self.write(key, value) {
            tracing::debug!(%error, "cannot cache the result of a step");
        }
    }

    fn read(&mut self, key: Hash) -> Result<Option<Value>, StoreError> {
        let current = self.current()?;
        let row = row_key(current.number, key);
        if let Some(value) = self.store.get_json(Table::PlanCache, &row)? {
            return Ok(Some(value));
        }

        let row = row_key(current.older(), key);
        let value = self.store.get_json(Table::PlanCache, &row)?;
        if let Some(value) = &value {
            self.insert(key, value);
        }
        Ok(value)
    }

    fn write(&mut self, key: Hash, value: &Value) -> Result<(), StoreError> {
        let mut current = self.current()?;
        let mut batch = Batch::default();
        if current.bytes >= self.bytes_max {
            let older = current.older().to_be_bytes();
            for entry in self.store.scan(Table::PlanCache, &older) {
                batch.delete(Table::PlanCache, &entry?.0);
            }
            current = Generation {
                number: current.number + 1,
                bytes: 0,
            };
        }

        let row = row_key(current.number, key);
        let json = serde_json::to_vec(value).map_err(StoreError::Unencodable)?;
        batch.put(Table::PlanCache, &row, &json);
        self.store.write(batch)?;

        current.bytes += row.len() + json.len();
        self.current = Some(current);
        Ok(())
    }

    fn current(&mut self) -> Result<Generation, StoreError> {
        if let Some(current) = self.current {
            return Ok(current);
        }

        // The rows are sorted by generation, so the last ones belong to the current one.
        let mut current = Generation::default();
        for entry in self.store.scan(Table::PlanCache, &[]) {
            let (row, json) = entry?;
            let number = u64::from_be_bytes(row.first_chunk().copied().unwrap_or_default());
            if number != current.number {
                current = Generation { number, bytes: 0 };
            }
            current.bytes += row.len() + json.len();
        }
        self.current = Some(current);
        Ok(current)
    }
}

impl Generation {
    /// Returns the number of the previous generation. Before the first one, it has no rows.
    const fn older(self) -> u64 {
        self.number.wrapping_sub(1)
    }
}

fn row_key(generation: u64, key: Hash) -> Vec<u8> {
    [generation.to_be_bytes().as_slice(), &key.0].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn used_results_survive_restarts_and_others_are_evicted() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let key = |number: u8| Hash::of(&[number]);
        let open = || Cache {
            bytes_max: 1_000,
            ..Cache::new(store.clone())
        };
        for number in 0..100 {
            let mut cache = open();
            cache.insert(key(number), &Value::Number(number.into()));
            assert_eq!(cache.get(key(0)), Some(Value::Number(0.0)));
        }
        assert_eq!(
            (open().get(key(1)), open().get(key(98))),
            (None, Some(Value::Number(98.0)))
        );

        let entry_bytes_max = 120;
        let rows = store.scan(Table::PlanCache, &[]).map(Result::unwrap);
        let bytes: usize = rows.map(|(row, json)| row.len() + json.len()).sum();
        assert!(bytes < 2 * (1_000 + entry_bytes_max));
    }

    #[test]
    fn undecodable_entry_is_a_miss_and_caching_continues() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let mut batch = Batch::default();
        batch.put(Table::PlanCache, &row_key(0, Hash::ZERO), b"damaged");
        store.write(batch).unwrap();

        let mut cache = Cache::new(store);
        assert_eq!(cache.get(Hash::ZERO), None);
        cache.insert(Hash::ZERO, &Value::Number(1.0));
        assert_eq!(cache.get(Hash::ZERO), Some(Value::Number(1.0)));
    }
}
