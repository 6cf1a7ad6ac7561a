//! An ordered map with integer keys, stored in sorted chunks (runs). Compared with a tree of small
//! nodes, a lookup touches fewer cache lines, and the CPU can overlap the cache misses of
//! consecutive lookups.

/// Maximum number of entries in a chunk (run). A longer chunk is split in half.
const MAX_RUN: usize = 256;

/// An ordered map from `u128` to `V`.
#[derive(Debug, Clone)]
pub(super) struct ChunkedMap<V> {
    /// The lowest key that each chunk may hold. The first chunk's bound is 0.
    firsts: Vec<u128>,
    runs: Vec<Run<V>>,
}

/// A non-empty chunk of keys and their values, sorted by key.
#[derive(Debug, Clone)]
pub(super) struct Run<V> {
    numbers: Vec<u128>,
    values: Vec<V>,
}

impl<V> Run<V> {
    pub(super) fn get(&self, number: u128) -> Option<&V> {
        self.values.get(self.numbers.binary_search(&number).ok()?)
    }

    fn put(&mut self, number: u128, value: V) {
        match self.numbers.binary_search(&number) {
            Ok(place) => {
                if let Some(held) = self.values.get_mut(place) {
                    *held = value;
                }
            }
            Err(place) => {
                self.numbers.insert(place, number);
                self.values.insert(place, value);
            }
        }
    }

    /// Splits the chunk if it is too long. Returns the upper half and its first key.
    fn split_if_full(&mut self) -> Option<(u128, Self)> {
        if self.numbers.len() <= MAX_RUN {
            return None;
        }
        let middle = self.numbers.len() >> 1;
        let upper = Self {
            numbers: self.numbers.split_off(middle),
            values: self.values.split_off(middle),
        };
        Some((*upper.numbers.first()?, upper))
    }
}

impl<V> Default for ChunkedMap<V> {
    fn default() -> Self {
        Self {
            firsts: Vec::new(),
            runs: Vec::new(),
        }
    }
}

impl<V> ChunkedMap<V> {
    fn run_at(&self, number: u128) -> usize {
        self.firsts
            .partition_point(|first| *first <= number)
            .saturating_sub(1)
    }

    /// Returns the chunk whose key range includes `number`, or `None` if the map is empty.
    pub(super) fn run(&self, number: u128) -> Option<&Run<V>> {
        self.runs.get(self.run_at(number))
    }

    pub(super) fn get(&self, number: u128) -> Option<&V> {
        self.run(number)?.get(number)
    }

    pub(super) fn get_mut(&mut self, number: u128) -> Option<&mut V> {
        let at = self.run_at(number);
        let run = self.runs.get_mut(at)?;
        run.values.get_mut(run.numbers.binary_search(&number).ok()?)
    }

    /// Inserts or replaces a value.
    pub(super) fn insert(&mut self, number: u128, value: V) {
        let at = self.run_at(number);
        let Some(run) = self.runs.get_mut(at) else {
            self.firsts.push(0);
            self.runs.push(Run {
                numbers: vec![number],
                values: vec![value],
            });
            return;
        };
        run.put(number, value);
        if let Some((first, upper)) = run.split_if_full() {
            let next = at.saturating_add(1);
            self.firsts.insert(next, first);
            self.runs.insert(next, upper);
        }
    }

    pub(super) fn remove(&mut self, number: u128) {
        let at = self.run_at(number);
        let Some(run) = self.runs.get_mut(at) else {
            return;
        };
        let Ok(place) = run.numbers.binary_search(&number) else {
            return;
        };
        run.numbers.remove(place);
        run.values.remove(place);
        if run.numbers.is_empty() {
            self.runs.remove(at);
            // The previous chunk takes over the key range. If this was the first chunk, the next
            // one does.
            self.firsts.remove(at.max(1).min(self.runs.len()));
        }
    }

    /// Iterates in order over the values with keys at or above `number`.
    pub(super) fn values_from(&self, number: u128) -> impl Iterator<Item = &V> {
        let runs = self.runs.get(self.run_at(number)..).unwrap_or_default();
        runs.iter().flat_map(move |run| {
            let place = run.numbers.partition_point(|held| *held < number);
            run.values.get(place..).unwrap_or_default()
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// Performs enough operations to split many chunks and to empty some again.
        #[test]
        fn behaves_like_btree_map(steps in proptest::collection::vec((0_u128..3_000, 0_u8..3), 0..6_000), from in 0_u128..3_100) {
            let mut map = ChunkedMap::default();
            let mut model = BTreeMap::new();
            let emptied = (0..1_000).map(|number| (number, 0));
            for (value, (number, step)) in steps.into_iter().chain(emptied).enumerate() {
                if step == 0 {
                    map.remove(number);
                    model.remove(&number);
                } else {
                    map.insert(number, value);
                    model.insert(number, value);
                }
                prop_assert_eq!(map.get(number), model.get(&number));
            }
            for number in 0..3_000 {
                prop_assert_eq!(map.get(number), model.get(&number));
                prop_assert_eq!(map.get_mut(number), model.get_mut(&number));
            }
            prop_assert!(map.values_from(from).eq(model.range(from..).map(|(_, value)| value)));
            prop_assert!(map.firsts.is_sorted() && map.firsts.len() == map.runs.len());
            prop_assert!(map.firsts.first().is_none_or(|first| *first == 0));
            prop_assert!(map.runs.iter().all(|run| !run.numbers.is_empty() && run.numbers.len() <= MAX_RUN));
        }
    }
}
