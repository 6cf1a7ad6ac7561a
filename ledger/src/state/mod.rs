//! The ledger state as an ordered key-value store.
//!
//! The ledger does no I/O, so the caller supplies storage by implementing [`StateRead`]. Execution
//! never writes to it. It returns a [`ChangeSet`], which the caller applies.
//!
//! - [`MemoryState`] is an in-memory implementation for tests and simulation.
//! - [`Overlay`] stacks the change sets of blocks that are not final yet on top of the final state.
//!
//! Values are canonically encoded records. A key's first byte is its domain: accounts, chain,
//! escrows, governance or topology. [`crate::smt`] commits to these five domains; all other keys
//! hold derived data. Use [`crate::query`] for typed reads.
//!
//! A [`StateError`] is always a local fault and never makes a block or transaction invalid.

mod chunked_map;
pub(crate) mod keyspace;
mod memory;
mod overlay;
mod typed;

pub use memory::MemoryState;
pub use overlay::Overlay;
pub(crate) use overlay::merged_scan;
pub(crate) use typed::{decode_record, read, read_or_corrupt, visit};

use std::collections::BTreeMap;

/// A block's writes, including tree nodes. Maps each key to its new value, or to `None` for a
/// deletion.
pub type ChangeSet = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// A key-value pair.
pub type Entry = (Vec<u8>, Vec<u8>);

/// An error reading the state. It is a fault of this node, not of a block or transaction, so the
/// node halts.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StateError {
    /// The underlying storage failed.
    #[error("state cannot be read: {0}")]
    Storage(String),
    /// A record is missing or does not decode as the type that its key implies.
    #[error("state is corrupt at key {key}: {reason}")]
    Corrupt {
        /// The key, in hexadecimal.
        key: String,
        /// A description of the corruption.
        reason: String,
    },
}

/// Read access to a ledger state.
pub trait StateRead {
    /// Returns the value of a key.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StateError>;

    /// Like [`StateRead::get`], but passes the value to `see` without copying it. `see` is not
    /// called if the key is absent, and must not access the state.
    fn view(&self, key: &[u8], see: &mut dyn FnMut(&[u8])) -> Result<(), StateError> {
        if let Some(value) = self.get(key)? {
            see(&value);
        }
        Ok(())
    }

    /// Like [`StateRead::view`] for many keys, for stores that read faster in batches. Calls `see`
    /// with each present key's index and value, in any order. Sorted keys perform best.
    fn view_many(
        &self,
        keys: &[&[u8]],
        see: &mut dyn FnMut(usize, &[u8]),
    ) -> Result<(), StateError> {
        for (place, key) in keys.iter().enumerate() {
            self.view(key, &mut |value| see(place, value))?;
        }
        Ok(())
    }

    /// Returns up to `limit` entries in key order whose keys start with `prefix` and are not less
    /// than `from`. `from` is a full key, or empty to start at the first.
    fn scan(&self, prefix: &[u8], from: &[u8], limit: usize) -> Result<Vec<Entry>, StateError>;
}

impl<S: StateRead + ?Sized> StateRead for &S {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StateError> {
        (**self).get(key)
    }
    fn view(&self, key: &[u8], see: &mut dyn FnMut(&[u8])) -> Result<(), StateError> {
        (**self).view(key, see)
    }
    fn view_many(
        &self,
        keys: &[&[u8]],
        see: &mut dyn FnMut(usize, &[u8]),
    ) -> Result<(), StateError> {
        (**self).view_many(keys, see)
    }
    fn scan(&self, prefix: &[u8], from: &[u8], limit: usize) -> Result<Vec<Entry>, StateError> {
        (**self).scan(prefix, from, limit)
    }
}
