//! A copy-on-write sorted map.
//!
//! The map is split into chunks that successive rosters share, so a registration copies only the
//! chunks that it changes.

use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

/// Target number of entries per chunk. A chunk is split when it reaches twice this size.
const CHUNK: usize = 128;

/// A sorted map whose clones share their entries. Its methods behave like those of `BTreeMap`.
#[derive(Clone, Debug)]
pub struct Table<K, V> {
    /// Invariant: chunks are non-empty, sorted and do not overlap.
    chunks: Vec<Arc<Vec<(K, V)>>>,
    len: usize,
}

impl<K, V> Default for Table<K, V> {
    fn default() -> Self {
        Self {
            chunks: Vec::new(),
            len: 0,
        }
    }
}

impl<K: Ord + Copy, V: Clone> Table<K, V> {
    pub const fn len(&self) -> usize {
        self.len
    }

    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the value of `key`.
    pub fn get(&self, key: &K) -> Option<&V> {
        let chunk = self.chunks.get(self.chunk_of(key))?;
        chunk.get(search(chunk, key).ok()?).map(|(_, value)| value)
    }

    /// Returns whether `key` has a value.
    pub fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> + Clone {
        self.chunks
            .iter()
            .flat_map(|chunk| chunk.iter())
            .map(|(key, value)| (key, value))
    }

    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> + Clone {
        self.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    /// Iterates over the entries whose keys are in `range`, in ascending order.
    pub fn range(&self, range: impl RangeBounds<K>) -> impl Iterator<Item = (&K, &V)> {
        let range = (range.start_bound().cloned(), range.end_bound().cloned());
        let first = match range.0 {
            Bound::Included(start) | Bound::Excluded(start) => self.chunk_of(&start),
            Bound::Unbounded => 0,
        };
        let entries = self
            .chunks
            .iter()
            .skip(first)
            .flat_map(|chunk| chunk.iter())
            .map(|(key, value)| (key, value));
        entries
            .skip_while(move |(key, _)| !(range.0, Bound::Unbounded).contains(*key))
            .take_while(move |(key, _)| range.contains(*key))
    }

    /// Inserts an entry, and returns the value that it replaces.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let at = self.chunk_of(&key);
        let chunks = self.chunks.len();
        let Some(chunk) = self.chunks.get_mut(at) else {
            self.chunks = vec![Arc::new(vec![(key, value)])];
            self.len = 1;
            return None;
        };

        let entries = Arc::make_mut(chunk);
        let place = match search(entries, &key) {
            Ok(place) => {
                return entries
                    .get_mut(place)
                    .map(|(_, known)| std::mem::replace(known, value));
            }
            Err(place) => place,
        };

        let next = at.saturating_add(1);
        // Ids are assigned in ascending order, so almost every insert is an append.
        if next == chunks && place == entries.len() && place >= CHUNK {
            self.chunks.push(Arc::new(vec![(key, value)]));
        } else {
            entries.insert(place, (key, value));
            if entries.len() >= CHUNK.saturating_mul(2) {
                let second = entries.split_off(CHUNK);
                entries.shrink_to_fit();
                self.chunks.insert(next, Arc::new(second));
            }
        }
        self.len = self.len.saturating_add(1);
        None
    }

    /// Removes an entry, and returns its value.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let at = self.chunk_of(key);
        let chunk = self.chunks.get_mut(at)?;
        let place = search(chunk, key).ok()?;
        let (_, value) = Arc::make_mut(chunk).remove(place);
        if chunk.is_empty() {
            self.chunks.remove(at);
        }
        self.len = self.len.saturating_sub(1);
        Some(value)
    }

    /// Returns the index of the chunk that contains, or would contain, `key`.
    fn chunk_of(&self, key: &K) -> usize {
        self.chunks
            .partition_point(|chunk| chunk.first().is_some_and(|(first, _)| first <= key))
            .saturating_sub(1)
    }
}

fn search<K: Ord, V>(entries: &[(K, V)], key: &K) -> Result<usize, usize> {
    entries.binary_search_by(|(known, _)| known.cmp(key))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn behaves_like_btree_map(
            steps in prop::collection::vec((0..1_000_u32, 1..200_u32, any::<bool>()), 0..20),
            (from, span) in (0..1_200_u32, 0..400_u32),
        ) {
            let mut table = Table::default();
            let mut map = BTreeMap::new();
            for (step, (first, count, is_insert)) in steps.into_iter().enumerate() {
                for key in first..first + count {
                    if is_insert {
                        prop_assert_eq!(table.insert(key, step), map.insert(key, step));
                    } else {
                        prop_assert_eq!(table.remove(&key), map.remove(&key));
                    }
                }
            }
            prop_assert!(table.iter().eq(map.iter()) && table.len() == map.len());
            prop_assert!((0..1_200).all(|key| table.get(&key) == map.get(&key)));
            let after = (Bound::Excluded(from), Bound::Included(from + span));
            prop_assert!(table.range(after).eq(map.range(after)) && table.range(..from).eq(map.range(..from)));
            prop_assert!(table.range(from..from + span).eq(map.range(from..from + span)));
        }
    }

    #[test]
    fn clone_is_isolated_and_shares_unchanged_chunks() {
        let mut table = Table::default();
        for key in 0..3_000 {
            assert!(table.insert(key, 1).is_none());
        }
        let before = table.clone();
        table.insert(3_000, 2);
        table.insert(10, 2);
        assert_eq!(
            (before.len(), table.len(), before.get(&10)),
            (3_000, 3_001, Some(&1))
        );
        let shared = before
            .chunks
            .iter()
            .zip(&table.chunks)
            .filter(|(old, new)| Arc::ptr_eq(old, new))
            .count();
        assert_eq!(shared, before.chunks.len() - 2);
    }
}
