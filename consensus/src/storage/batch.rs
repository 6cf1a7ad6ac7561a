//! Atomic write batches.

use serde::{Deserialize, Serialize};

use crate::storage::Table;

/// One operation in a batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Write {
    Put {
        /// Table of the key.
        table: Table,
        key: Vec<u8>,
        value: Vec<u8>,
    },
    /// Removes a key if it exists.
    Delete {
        /// Table of the key.
        table: Table,
        key: Vec<u8>,
    },
}

/// An ordered list of writes that is applied atomically. It may span several tables.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteBatch {
    writes: Vec<Write>,
}

impl WriteBatch {
    pub const fn new() -> Self {
        Self { writes: Vec::new() }
    }

    /// Adds a put.
    pub fn put(
        &mut self,
        table: Table,
        key: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
    ) -> &mut Self {
        self.writes.push(Write::Put {
            table,
            key: key.into(),
            value: value.into(),
        });
        self
    }

    /// Adds a delete.
    pub fn delete(&mut self, table: Table, key: impl Into<Vec<u8>>) -> &mut Self {
        self.writes.push(Write::Delete {
            table,
            key: key.into(),
        });
        self
    }

    /// Appends the writes of `other` to this batch.
    pub fn append(&mut self, mut other: Self) -> &mut Self {
        self.writes.append(&mut other.writes);
        self
    }

    /// Returns the writes in order.
    pub fn writes(&self) -> &[Write] {
        &self.writes
    }

    pub const fn len(&self) -> usize {
        self.writes.len()
    }

    /// Returns whether the batch is empty.
    pub const fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }
}
