//! Persistence of event reports in the node's store.
//!
//! A report is saved once its summary has arrived, and again after each correction. The store
//! mirrors [`Reports`], so it has the same limits. The arrival thread never waits for the disk.

use std::collections::BTreeMap;

use mesh30k_arrival_core::event::EventId;
use mesh30k_home::store::{Batch, Store, StoreError, Table};
use parking_lot::Mutex;

use super::{ReportEntry, Reports};

/// The reports in the node's store.
pub struct SavedReports {
    store: Store,
    /// Maps each stored report to its revision.
    revisions: BTreeMap<EventId, u64>,
}

impl SavedReports {
    /// Adds the stored reports to `reports`.
    pub(crate) fn load(store: Store, reports: &Mutex<Reports>) -> Self {
        let mut entries = Vec::new();
        for stored in store.scan(Table::EventReports, &[]) {
            match stored.and_then(|(_, json)| decode(&json)) {
                Ok(entry) => entries.push(entry),
                Err(error) => tracing::warn!(%error, "cannot read a saved event report"),
            }
        }

        entries.sort_by_key(|(_, entry)| entry.dispatched);
        let revisions = entries
            .iter()
            .map(|(event, entry)| (*event, entry.revision))
            .collect();
        reports.lock().restore(entries);
        Self { store, revisions }
    }

    /// Writes the reports that have changed, and deletes the evicted ones. After an error, the next
    /// call tries all of that again.
    pub(crate) fn save(&mut self, reports: &Mutex<Reports>) -> Result<(), StoreError> {
        // Encode outside the lock, which the arrival thread needs.
        let mut revisions = BTreeMap::new();
        let mut changed = Vec::new();
        for (event, entry) in reports.lock().ended() {
            revisions.insert(event, entry.revision);
            if self.revisions.get(&event) != Some(&entry.revision) {
                changed.push((event, entry.clone()));
            }
        }
        if revisions == self.revisions {
            return Ok(());
        }

        let mut batch = Batch::default();
        for record in &changed {
            batch.put_json(Table::EventReports, &record.0.0, record)?;
        }
        for event in self.revisions.keys() {
            if !revisions.contains_key(event) {
                batch.delete(Table::EventReports, &event.0);
            }
        }
        self.store.write(batch)?;
        self.store.sync()?;
        self.revisions = revisions;
        Ok(())
    }
}

fn decode(json: &[u8]) -> Result<(EventId, ReportEntry), StoreError> {
    serde_json::from_slice(json).map_err(StoreError::Undecodable)
}
