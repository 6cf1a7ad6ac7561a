//! Tables, and atomic changes to them.

use serde::Serialize;

use super::error::StoreError;

/// A key space of the store. Its number is the first byte of its keys on disk, so it must never
/// change. The keys that start with 0 describe the store itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Table {
    /// The results that a host keeps for their requesters. Backups omit them.
    Results = 1,
    /// One log for each task that this node has accepted.
    Tasks = 2,
    /// The log of the free work that is not on the ledger yet.
    FreeWork = 3,
    /// The epoch in which the schedules of plans were last checked.
    Schedules = 4,
    /// One log for each conversation.
    Conversations = 5,
    /// What each spending token has spent.
    Spending = 6,
    /// The log of recent model calls.
    ModelCalls = 7,
    /// One log for each run of a plan, which is also its audit log.
    Runs = 8,
    /// The other values of each run, such as its plan and its results.
    RunItems = 9,
    /// The results of plans' steps that later runs may reuse.
    PlanCache = 10,
    /// Which token has uploaded which blob.
    Uploads = 11,
    /// The answers of an unfinished batch of questions. The command keeps them in a store of its
    /// own.
    Answers = 12,
    /// The ledger's roles, seats and parameters, as the event log has last reported them.
    LedgerLog = 13,
    /// The reports of the events that this node has started.
    EventReports = 14,
}

impl Table {
    /// Returns the key as it is stored on disk: prefixed with the table's number.
    pub(crate) fn key(self, key: &[u8]) -> Vec<u8> {
        [&[self as u8], key].concat()
    }
}

/// Changes that are applied atomically, in the order in which they were added.
#[derive(Debug, Default)]
pub struct Batch {
    /// Each key on disk, with its new value or `None` to delete it.
    pub(crate) changes: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl Batch {
    /// Sets the value of a key.
    pub fn put(&mut self, table: Table, key: &[u8], value: &[u8]) {
        self.changes.push((table.key(key), Some(value.to_vec())));
    }

    /// Sets the value of a key to the JSON of `value`.
    pub fn put_json(
        &mut self,
        table: Table,
        key: &[u8],
        value: &impl Serialize,
    ) -> Result<(), StoreError> {
        let json = serde_json::to_vec(value).map_err(StoreError::Unencodable)?;
        self.changes.push((table.key(key), Some(json)));
        Ok(())
    }

    /// Deletes a key, if it exists.
    pub fn delete(&mut self, table: Table, key: &[u8]) {
        self.changes.push((table.key(key), None));
    }
}
