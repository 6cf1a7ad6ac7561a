//! A bounded map with FIFO eviction.

use std::hash::Hash;

use hashlink::LruCache;

/// Maximum number of entries in each per-event cache.
pub(super) const EVENTS_MAX: usize = 512;

/// A map that holds at most `capacity` entries and evicts the oldest.
#[derive(Clone, Debug)]
pub(super) struct FifoCache<K: Eq + Hash, V>(LruCache<K, V>);

impl<K: Eq + Hash, V> FifoCache<K, V> {
    pub(super) fn new(capacity: usize) -> Self {
        Self(LruCache::new(capacity))
    }

    /// Inserts a value unless the key is already present.
    pub(super) fn insert_first(&mut self, key: K, value: V) {
        if !self.0.contains_key(&key) {
            self.0.insert(key, value);
        }
    }

    pub(super) fn get(&self, key: &K) -> Option<&V> {
        self.0.peek(key)
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_first_value_until_evicted() {
        let mut cache = FifoCache::new(2);
        cache.insert_first(1, "a");
        cache.insert_first(1, "b");
        assert_eq!(cache.get(&1), Some(&"a"));
        cache.insert_first(2, "c");
        cache.insert_first(3, "d");
        assert_eq!((cache.get(&1), cache.get(&3)), (None, Some(&"d")));
        cache.clear();
        assert_eq!(cache.get(&3), None);
    }
}
