//! Streaming import of a state export.

use super::{FORMAT, Head, ImportError, NOT_CANONICAL, entry, text};
use crate::codec::encode;
use crate::records::Tip;
use crate::smt;
use crate::state::{ChangeSet, MemoryState, keyspace};

/// A streaming reader for a state export.
#[derive(Debug)]
pub struct Importer {
    tip: Tip,
    records: ChangeSet,
    /// Entries that the state root does not cover, such as the peaks of the block MMR.
    beside: ChangeSet,
    /// The previous key, for checking that keys ascend.
    last: Vec<u8>,
    line: u64,
}

impl Importer {
    /// Starts an import from the header line. `number` is its line number, for error messages.
    ///
    /// # Errors
    /// Fails if the line is not a header of the supported format.
    pub fn begin(number: u64, first: &str) -> Result<Self, ImportError> {
        let refused = |reason: String| ImportError::Head {
            line: number,
            reason,
        };
        let head: Head = serde_json::from_str(first).map_err(|error| refused(error.to_string()))?;
        if head.format != FORMAT {
            return Err(refused(head.format.chars().take(60).collect()));
        }
        if text(&head).as_deref() != Ok(first) {
            return Err(refused(NOT_CANONICAL.into()));
        }

        let records = ChangeSet::new();
        let beside = ChangeSet::new();
        Ok(Self {
            tip: head.tip,
            records,
            beside,
            last: Vec::new(),
            line: number,
        })
    }

    /// Returns the tip from the header line, without verifying it.
    pub const fn tip(&self) -> &Tip {
        &self.tip
    }

    /// Reads the next line.
    ///
    /// # Errors
    /// Fails if the line is malformed or out of order.
    pub fn take(&mut self, line: &str) -> Result<(), ImportError> {
        self.line = self.line.saturating_add(1);
        let (key, value) = entry(line).map_err(|reason| ImportError::Line {
            line: self.line,
            reason,
        })?;
        if key <= self.last {
            return Err(ImportError::Order { line: self.line });
        }
        self.last.clone_from(&key);
        match key.first() {
            Some(domain) if keyspace::COMMITTED.contains(domain) => {
                drop(self.records.insert(key, Some(value)))
            }
            _ => drop(self.beside.insert(key, Some(value))),
        }
        Ok(())
    }

    /// Rebuilds the state tree and the tip. Returns all entries to write.
    ///
    /// # Errors
    /// Fails if the state root differs from the header line.
    pub fn finish(self) -> Result<ChangeSet, ImportError> {
        let Self {
            tip,
            mut records,
            mut beside,
            ..
        } = self;
        let found = smt::update(&MemoryState::new(), &mut records)?;
        if found != tip.state_root {
            return Err(ImportError::Root {
                found,
                expected: tip.state_root,
            });
        }
        records.append(&mut beside);
        records.insert(keyspace::TIP.to_vec(), Some(encode(&tip)));
        Ok(records)
    }
}
