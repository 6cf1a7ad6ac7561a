//! A view of the final state with the changes of non-final blocks on top.

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;

use super::{ChangeSet, Entry, StateError, StateRead};

/// A stack of change sets over a read-only base state.
#[derive(Debug, Clone)]
pub struct Overlay<S> {
    base: S,
    layers: VecDeque<Arc<ChangeSet>>,
}

impl<S: StateRead> Overlay<S> {
    /// Creates an overlay with no layers.
    pub const fn new(base: S) -> Self {
        Self {
            base,
            layers: VecDeque::new(),
        }
    }

    /// Pushes a block's changes as the top layer.
    pub fn push(&mut self, changes: Arc<ChangeSet>) {
        self.layers.push_back(changes);
    }

    /// Removes the bottom layer. Call it once that layer is final and written to the base.
    pub fn pop_lowest(&mut self) -> Option<Arc<ChangeSet>> {
        self.layers.pop_front()
    }

    /// Removes the top layer.
    pub fn pop(&mut self) -> Option<Arc<ChangeSet>> {
        self.layers.pop_back()
    }

    /// Returns the number of layers.
    pub fn depth(&self) -> usize {
        self.layers.len()
    }

    /// Returns the base state.
    pub const fn base(&self) -> &S {
        &self.base
    }
}

impl<S: StateRead> StateRead for Overlay<S> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StateError> {
        for layer in self.layers.iter().rev() {
            if let Some(value) = layer.get(key) {
                return Ok(value.clone());
            }
        }
        self.base.get(key)
    }

    fn view(&self, key: &[u8], see: &mut dyn FnMut(&[u8])) -> Result<(), StateError> {
        for layer in self.layers.iter().rev() {
            if let Some(value) = layer.get(key) {
                if let Some(value) = value {
                    see(value);
                }
                return Ok(());
            }
        }
        self.base.view(key, see)
    }

    fn view_many(
        &self,
        keys: &[&[u8]],
        see: &mut dyn FnMut(usize, &[u8]),
    ) -> Result<(), StateError> {
        let mut places = Vec::new();
        let mut below = Vec::new();
        for (place, key) in keys.iter().enumerate() {
            match self.layers.iter().rev().find_map(|layer| layer.get(*key)) {
                Some(Some(value)) => see(place, value),
                Some(None) => {}
                None => {
                    places.push(place);
                    below.push(*key);
                }
            }
        }
        self.base.view_many(&below, &mut |at, value| {
            if let Some(place) = places.get(at) {
                see(*place, value);
            }
        })
    }

    fn scan(&self, prefix: &[u8], from: &[u8], limit: usize) -> Result<Vec<Entry>, StateError> {
        let layers: Vec<&ChangeSet> = self.layers.iter().map(AsRef::as_ref).collect();
        merged_scan(&self.base, &layers, prefix, from, limit)
    }
}

/// Scans a base state merged with change sets. Later layers take precedence.
///
/// Reads every source a page at a time, so the cost depends on `limit` and on the deleted keys that
/// are skipped, but not on the size of the layers. Counting votes makes thousands of one-entry
/// scans per block.
pub(crate) fn merged_scan(
    base: &dyn StateRead,
    layers: &[&ChangeSet],
    prefix: &[u8],
    from: &[u8],
    limit: usize,
) -> Result<Vec<Entry>, StateError> {
    let mut entries = Vec::new();
    let mut start = prefix.max(from).to_vec();
    let mut page = limit;
    while entries.len() < limit {
        let below = base.scan(prefix, &start, page)?;
        // The last key up to which every source has been read. `None` if all are exhausted.
        let mut horizon = if below.len() == page {
            below.last().map(|(key, _)| key.clone())
        } else {
            None
        };
        let mut merged: ChangeSet = below
            .into_iter()
            .map(|(key, value)| (key, Some(value)))
            .collect();

        for layer in layers {
            let range =
                layer.range::<[u8], _>((Bound::Included(start.as_slice()), Bound::Unbounded));
            let changes: Vec<_> = range
                .take_while(|(key, _)| key.starts_with(prefix))
                .take(page)
                .collect();
            let last = if changes.len() == page {
                changes.last().map(|(key, _)| (*key).clone())
            } else {
                None
            };
            horizon = horizon.into_iter().chain(last).min();
            merged.extend(
                changes
                    .into_iter()
                    .map(|(key, value)| (key.clone(), value.clone())),
            );
        }

        // Beyond the horizon, a source may have entries that have not been read yet.
        let complete = merged
            .into_iter()
            .take_while(|(key, _)| horizon.as_ref().is_none_or(|last| key <= last));
        entries.extend(complete.filter_map(|(key, value)| Some((key, value?))));

        let Some(last) = horizon else { break };
        start = [last.as_slice(), &[0]].concat();
        page = page.saturating_mul(2);
    }

    entries.truncate(limit);
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;
    use crate::state::MemoryState;

    proptest! {
        /// Half of the changes are deletions, so many scans need several pages.
        #[test]
        fn merged_scan_equals_scan_of_applied_layers(
            layers in vec(btree_map(vec(0..3_u8, 0..4), proptest::option::of(vec(any::<u8>(), 1)), 0..30), 1..5),
            prefix in vec(0..3_u8, 0..2),
            from in vec(0..3_u8, 0..3),
            limit in prop_oneof![0_usize..6, Just(usize::MAX)],
        ) {
            let (first, rest) = layers.split_first().unwrap();
            let mut base = MemoryState::new();
            base.apply(first.clone());
            let mut applied = base.clone();
            for layer in rest {
                applied.apply(layer.clone());
            }
            let merged = merged_scan(&base, &rest.iter().collect::<Vec<_>>(), &prefix, &from, limit);
            prop_assert_eq!(merged, applied.scan(&prefix, &from, limit));
        }
    }
}
