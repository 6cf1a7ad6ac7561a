//! The log of this node's recent model calls.
//!
//! It is a write-behind cache: a call changes only memory, and a writer task copies the changes to
//! a journal. Only the end of a call waits for the disk, in a group commit, so a crash loses only
//! the progress of running calls. Nothing is resumed or paid from this log.

#[cfg(test)]
mod tests;
mod writer;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use mesh30k_ledger::types::{Hash, TimeMs};
use mesh30k_models_core::calls::CallRecord;
use mesh30k_types::caller::{Caller, Payer};
use mesh30k_types::failure::Failure;
use tokio::sync::watch;

pub(crate) use self::writer::Writer;

/// Maximum number of calls in the log.
const CALLS_MAX: usize = 1_000;
/// The longest that a slow disk may delay the end of a call.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// A call's sequence number and its record.
type Numbered = (u64, CallRecord);

/// The recent model calls. Clones share the same state.
#[derive(Clone, Debug)]
pub struct CallLog(watch::Sender<Calls>);

#[derive(Debug)]
struct Calls {
    /// The records by sequence number.
    records: BTreeMap<u64, CallRecord>,
    /// The sequence numbers of each payer's records. No set is empty.
    by_payer: BTreeMap<Payer, BTreeSet<u64>>,
    /// The version of the latest change to any record.
    version: u64,
    /// The latest version for which a call waits.
    awaited: u64,
    /// The version that the journal has, or `None` while writes fail.
    stored: Option<u64>,
}

/// One running call's access to its record. Dropping it before the call has ended marks the call as
/// incomplete.
pub struct LoggedCall(CallEntry);

/// A model call's entry in the node's history. It can outlive the call.
#[derive(Clone, Debug)]
pub struct CallEntry {
    log: CallLog,
    number: u64,
}

impl CallLog {
    /// Restores the log from a journal's records, of which the last for each call counts.
    fn restore(stored: Vec<Numbered>, now: TimeMs) -> Self {
        // Starting from the time makes the version increase across restarts, too.
        let version = now.0.saturating_mul(1_000);
        let mut calls = Calls {
            records: BTreeMap::new(),
            by_payer: BTreeMap::new(),
            version,
            awaited: version,
            stored: Some(version),
        };
        for (number, record) in stored {
            calls.insert(number, record);
        }
        calls.shrink_to(CALLS_MAX);
        for record in calls.records.values_mut() {
            record.interrupt();
            record.version = version;
        }
        Self(watch::Sender::new(calls))
    }

    /// Adds a call that starts `now`.
    #[must_use]
    pub fn begin(&self, caller: Caller, model: &str, now: TimeMs) -> LoggedCall {
        let mut number = 0;
        self.0.send_modify(|calls| {
            number = calls
                .records
                .last_key_value()
                .map_or(0, |(last, _)| last + 1);
            let id = Hash::derive(
                "mesh30k model call id v1",
                &[&number.to_le_bytes(), &now.0.to_le_bytes()],
            );
            let mut record = CallRecord::new(id, caller, model, now);
            calls.version += 1;
            record.version = calls.version;
            calls.shrink_to(CALLS_MAX - 1);
            calls.insert(number, record);
        });
        LoggedCall(CallEntry {
            log: self.clone(),
            number,
        })
    }

    /// Waits until all changes so far are on disk, unless the disk fails or is too slow.
    pub async fn flush(&self) {
        let version = self.0.borrow().version;
        self.0.send_modify(|calls| calls.awaited = calls.version);
        let mut changes = self.0.subscribe();
        let stored = changes.wait_for(|calls| calls.stored.is_none_or(|stored| stored >= version));
        if tokio::time::timeout(FLUSH_TIMEOUT, stored).await.is_err() {
            tracing::warn!(
                rate_limited = true,
                "a model call ends before its history is on disk"
            );
        }
    }

    /// Returns the calls with these ids, newest first.
    pub(crate) fn within(&self, ids: &RangeInclusive<Hash>) -> Vec<CallRecord> {
        self.0
            .borrow()
            .records
            .values()
            .rev()
            .filter(|record| ids.contains(&record.id))
            .cloned()
            .collect()
    }

    /// Waits until the call's version exceeds `after`, or the call is forgotten.
    pub(crate) async fn changed(&self, id: Hash, after: u64) {
        let is_unchanged = |record: &CallRecord| record.id == id && record.version <= after;
        // The sender is part of `self`, so the channel cannot close.
        drop(
            self.0
                .subscribe()
                .wait_for(|calls| !calls.records.values().rev().any(is_unchanged))
                .await,
        );
    }

    /// Returns the records that have changed after `version`, and the current version.
    fn changes_after(&self, version: u64) -> (Vec<Numbered>, u64) {
        let calls = self.0.borrow();
        let changed = calls
            .records
            .iter()
            .filter(|(_, record)| record.version > version);
        (
            changed
                .map(|(number, record)| (*number, record.clone()))
                .collect(),
            calls.version,
        )
    }
}

impl Calls {
    fn insert(&mut self, number: u64, record: CallRecord) {
        self.by_payer
            .entry(record.caller.payer())
            .or_default()
            .insert(number);
        self.records.insert(number, record);
    }

    fn shrink_to(&mut self, count: usize) {
        while self.records.len() > count && self.evict().is_some() {}
    }

    /// Removes a call of the payer that has the most, so that one token cannot evict the history of
    /// the others. Its oldest call that has ended goes first.
    fn evict(&mut self) -> Option<CallRecord> {
        let payers = self.by_payer.iter_mut();
        let (&payer, numbers) =
            payers.max_by_key(|(_, numbers)| (numbers.len(), Reverse(numbers.first().copied())))?;
        let has_ended = |number: &u64| {
            self.records
                .get(number)
                .is_some_and(|record| !record.is_running())
        };
        let number = numbers
            .iter()
            .copied()
            .find(has_ended)
            .or(numbers.first().copied())?;

        numbers.remove(&number);
        if numbers.is_empty() {
            self.by_payer.remove(&payer);
        }
        self.records.remove(&number)
    }
}

impl LoggedCall {
    /// Changes the record, unless the call has ended.
    pub fn update(&self, change: impl FnOnce(&mut CallRecord)) {
        self.0.update_if(CallRecord::is_running, change);
    }

    /// Returns a handle that can outlive the call.
    pub fn entry(&self) -> CallEntry {
        self.0.clone()
    }
}

impl CallEntry {
    /// Lists the call as failed because of what its answer contains, such as an error event or
    /// blocked text.
    pub fn reject(&self, failure: &Failure) {
        self.update_if(|_| true, |record| record.reject(failure));
    }

    fn update_if(&self, applies: fn(&CallRecord) -> bool, change: impl FnOnce(&mut CallRecord)) {
        self.log.0.send_if_modified(|calls| {
            let Some(record) = calls.records.get_mut(&self.number).filter(|it| applies(it)) else {
                return false;
            };
            change(record);
            calls.version += 1;
            record.version = calls.version;
            true
        });
    }
}

impl Drop for LoggedCall {
    fn drop(&mut self) {
        self.update(CallRecord::interrupt);
    }
}
