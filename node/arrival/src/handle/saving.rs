//! Connects the handle's reports to the node's store.

use std::sync::Arc;

use mesh30k_home::store::Store;
use mesh30k_runtime::supervise::spawn_blocking;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::super::report::SavedReports;
use super::ArrivalHandle;

impl ArrivalHandle {
    /// Loads the stored reports. Call this before the node starts events. Blocks on disk I/O.
    pub fn restore_reports(&self, store: Store) -> SavedReports {
        SavedReports::load(store, &self.0.shared.reports)
    }
}

/// Saves the reports of `handle` after each change, until `stop` is cancelled.
pub async fn save_reports(
    handle: &ArrivalHandle,
    saved: &Arc<Mutex<SavedReports>>,
    stop: &CancellationToken,
) {
    let mut changes = handle.0.shared.changed.subscribe();
    loop {
        let is_last = stop.is_cancelled();
        let handle = handle.clone();
        let saved = Arc::clone(saved);
        let save = move || saved.lock().save(&handle.0.shared.reports);
        // The supervisor has already logged any panic.
        if let Ok(Err(error)) = spawn_blocking("event-reports-save", save).await {
            tracing::warn!(rate_limited = true, %error, "cannot save event reports; a restart would lose them");
        }

        if is_last {
            return;
        }
        // The handle keeps the sender alive, so this waits for a change or the stop.
        stop.run_until_cancelled(changes.changed()).await;
    }
}
