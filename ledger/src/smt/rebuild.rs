//! Rebuilds all pages in one pass over the buckets.

use super::bucket::subtree;
use super::page::{BOTTOM, Page, Slot, TOP, left, right, storage_key};
use super::read::{corrupt, way};
use super::{DomainRoot, bucket, empty_roots};
use crate::state::{StateError, StateRead, keyspace, read};
use crate::types::Hash;

/// Number of buckets read per scan.
const SCAN_BATCH: usize = 4_096;

/// Rebuilds the pages from the buckets and calls `each` with every page's key and bytes.
/// [`super::is_page`] recognises these keys. Also verifies that each tree hashes to the root stored
/// in the state.
///
/// # Errors
/// Fails if the state cannot be read or the buckets hash to a different root.
pub fn rebuild_pages(
    state: &dyn StateRead,
    mut each: impl FnMut(Vec<u8>, Vec<u8>),
) -> Result<(), StateError> {
    let roots: Vec<DomainRoot> = read(state, keyspace::DOMAIN_ROOTS)?.unwrap_or_else(empty_roots);
    for DomainRoot { domain, root } in roots {
        let mut open = OpenPages {
            domain,
            pages: Vec::new(),
            each: &mut each,
        };
        let prefix = [keyspace::LEAVES, domain];
        let mut from = Vec::new();

        loop {
            let entries = state.scan(&prefix, &from, SCAN_BATCH)?;
            let Some((last, _)) = entries.last() else {
                break;
            };
            from = [last.as_slice(), &[0]].concat();
            for (key, value) in &entries {
                open.add(key, value)
                    .ok_or_else(|| corrupt(key, "malformed bucket of the state tree"))?;
            }
        }

        if open.finish() != root {
            let reason = "the leaves of the state tree do not match its root: the data directory \
                is corrupt or from an earlier version; start with an empty one";
            return Err(corrupt(&prefix, reason));
        }
    }
    Ok(())
}

/// The stack of unfinished pages from the root to the most recent bucket.
struct OpenPages<'a, F> {
    domain: u8,
    pages: Vec<(Hash, Page)>,
    each: &'a mut F,
}

impl<F: FnMut(Vec<u8>, Vec<u8>)> OpenPages<'_, F> {
    /// Adds a bucket. Buckets must arrive in path order.
    fn add(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        let (_, depth, path) = bucket::place_of(key)?;
        let leaves = bucket::decode(value)?;
        let page = usize::from(depth.saturating_sub(1) >> 2);

        // Close the pages that are not on this bucket's path, then open those that are.
        while let Some(lowest) = self.pages.len().checked_sub(1) {
            let is_off_path = self
                .pages
                .last()
                .is_some_and(|(at, _)| *at != way(&path, depth_of(lowest)));
            if lowest <= page && !is_off_path {
                break;
            }
            self.close();
        }
        while self.pages.len() <= page {
            self.pages
                .push((way(&path, depth_of(self.pages.len())), Page::new()));
        }

        let slot = Slot::Bucket {
            hash: subtree(&leaves, depth),
            leaves: u8::try_from(leaves.len()).ok()?,
        };
        self.pages
            .last_mut()?
            .1
            .set(position(&path, depth_of(page), depth), slot);
        Some(())
    }

    /// Emits the deepest page, stores its hash in the parent page, and returns that hash.
    fn close(&mut self) -> Hash {
        let Some((at, mut page)) = self.pages.pop() else {
            return Hash::ZERO;
        };

        let depth = depth_of(self.pages.len());
        for position in (TOP..BOTTOM).rev() {
            let below = [page.slot(left(position)), page.slot(right(position))];
            if page.slot(position) == Slot::Empty && below != [Slot::Empty; 2] {
                page.set(position, Slot::Inner(page.joined(position)));
            }
        }

        (self.each)(storage_key(self.domain, depth, &at), page.encode());
        if let Some((_, above)) = self.pages.last_mut() {
            above.set(
                position(&at, depth.saturating_sub(4), depth),
                page.slot(TOP),
            );
        }
        page.slot(TOP).hash()
    }

    fn finish(mut self) -> Hash {
        let mut root = Hash::ZERO;
        while !self.pages.is_empty() {
            root = self.close();
        }
        root
    }
}

/// Returns the root depth of a page that has `above` ancestor pages.
fn depth_of(above: usize) -> u16 {
    u16::try_from(above << 2).unwrap_or(u16::MAX)
}

/// Returns the position of the node at `depth` on `path`, in the page rooted at depth `top`.
fn position(path: &Hash, top: u16, depth: u16) -> usize {
    (top..depth).fold(TOP, |at, depth| {
        if super::node::turns_right(path, depth) {
            right(at)
        } else {
            left(at)
        }
    })
}
