//! The difference between two directory listings.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_types::blob::{BlobRef, TimedEntry, Tree, TreeError};

/// Maximum total size of the listings to which the edits of one order apply, in bytes.
pub const EDITED_BYTES_MAX: u64 = 4 << 20;

/// Turns a listing that a host has into a new one. The result is stored under its own hash, so a
/// wrong edit cannot replace an input.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct TreeEdit {
    pub base: BlobRef,
    /// The new entries by their paths. `None` removes one.
    pub changes: Vec<(String, Option<TimedEntry>)>,
}

impl TreeEdit {
    /// Returns the edit that turns `old`, whose name is `base`, into `new`.
    pub fn between(base: BlobRef, old: &Tree, new: &Tree) -> Self {
        let mut changes = Vec::new();
        let mut old = old.timed_entries().peekable();
        for (path, entry) in new.timed_entries() {
            while let Some((removed, _)) = old.next_if(|(other, _)| *other < path) {
                changes.push((removed.to_owned(), None));
            }
            let before = old.next_if(|(other, _)| *other == path);
            if before.is_none_or(|(_, before)| before != entry) {
                changes.push((path.to_owned(), Some(entry)));
            }
        }
        changes.extend(old.map(|(removed, _)| (removed.to_owned(), None)));
        Self { base, changes }
    }

    /// Returns the new listing, given the one that [`Self::base`] names.
    ///
    /// # Errors
    /// Fails if the result is no valid directory.
    pub fn apply(self, base: &Tree) -> Result<Tree, TreeError> {
        let entries = base
            .timed_entries()
            .map(|(path, entry)| (path.to_owned(), entry));
        let mut entries = BTreeMap::from_iter(entries);
        for (path, change) in self.changes {
            match change {
                Some(entry) => entries.insert(path, entry),
                None => entries.remove(&path),
            };
        }
        Tree::with_times(&entries)
    }

    /// Returns its size in an order.
    pub fn encoded_bytes(&self) -> usize {
        mesh30k_ledger::codec::encode(self).len()
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_types::blob::TreeEntry;

    use super::*;

    const PATHS: [&str; 3] = ["a.b", "a/b", "c"];

    /// Each digit of `number` in base 4 gives the state of one path.
    fn states(number: u32) -> [u32; 3] {
        [0, 2, 4].map(|shift| (number >> shift) % 4)
    }

    fn tree(number: u32) -> Tree {
        let mut entries = BTreeMap::new();
        for (path, state) in PATHS.into_iter().zip(states(number)) {
            let file = TreeEntry::File(BlobRef::of(b""));
            let entry = match state {
                0 => continue,
                1 => (file, None),
                2 => (file, Some(7)),
                _ => (TreeEntry::Directory, Some(7)),
            };
            entries.insert(path.to_owned(), entry);
        }
        Tree::with_times(&entries).unwrap()
    }

    #[test]
    fn edit_has_only_the_differences_and_gives_the_new_listing() {
        for (old, new) in (0..64).flat_map(|old| (0..64).map(move |new| (old, new))) {
            let edit = TreeEdit::between(BlobRef::of(b""), &tree(old), &tree(new));
            let pairs = states(old).into_iter().zip(states(new));
            assert_eq!(
                edit.changes.len(),
                pairs.filter(|(old, new)| old != new).count()
            );
            assert_eq!(edit.apply(&tree(old)), Ok(tree(new)));
        }
    }
}
