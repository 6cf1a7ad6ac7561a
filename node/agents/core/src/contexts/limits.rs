//! The size limits of one context. The sender and every host check them.

use std::collections::BTreeSet;

use mesh30k_types::blob::Tree;

const BYTES_MAX: u64 = 1 << 30;
const ENTRIES_MAX: usize = 10_000;

/// The reason why a directory is too large to be a context.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SizeError {
    #[error("the context has {} MiB; the limit is {} MiB, so send fewer files", .0.div_ceil(1 << 20), BYTES_MAX >> 20)]
    Bytes(u64),
    #[error(
        "the context has more than {ENTRIES_MAX} files and directories; pack them into an archive"
    )]
    Entries,
}

/// Returns the size of a context after unpacking, in bytes. Each copy of an identical file counts.
///
/// # Errors
/// Fails above 1 GiB, or above 10,000 files and directories.
pub fn check_size(tree: &Tree) -> Result<u64, SizeError> {
    let mut paths = BTreeSet::new();
    for (path, _) in tree.entries() {
        paths.insert(path);
        paths.extend(path.match_indices('/').filter_map(|(at, _)| path.get(..at)));
        if paths.len() > ENTRIES_MAX {
            return Err(SizeError::Entries);
        }
    }
    let bytes = tree
        .files()
        .map(|(_, blob)| blob.size)
        .fold(0, u64::saturating_add);
    if bytes > BYTES_MAX {
        Err(SizeError::Bytes(bytes))
    } else {
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::Hash;
    use mesh30k_types::blob::{BlobRef, TreeEntry};

    use super::*;

    #[test]
    fn copies_and_implied_directories_count() {
        let check = |files: usize, size| {
            let entry = TreeEntry::File(BlobRef {
                hash: Hash::ZERO,
                size,
            });
            check_size(
                &Tree::new(
                    (0..files)
                        .map(|index| (format!("{index}/file"), entry.clone()))
                        .collect(),
                )
                .unwrap(),
            )
        };
        assert_eq!(check(2, BYTES_MAX / 2), Ok(BYTES_MAX));
        assert_eq!(check(2, u64::MAX), Err(SizeError::Bytes(u64::MAX)));
        assert_eq!(check(ENTRIES_MAX / 2 + 1, 0), Err(SizeError::Entries));
    }
}
