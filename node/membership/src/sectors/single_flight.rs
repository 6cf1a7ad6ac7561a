//! Single flight: at most one request of a kind runs per sector.

use std::collections::BTreeSet;

use mesh30k_ledger::types::SectorId;
use parking_lot::Mutex;

/// The sectors for which a request is running.
#[derive(Default)]
pub(super) struct SingleFlight(Mutex<BTreeSet<SectorId>>);

impl SingleFlight {
    /// Marks a request as running until the guard is dropped. Returns `None` if it is already
    /// running.
    ///
    /// A guard is needed for cancellation safety: the request's future is dropped if an API client
    /// disconnects.
    pub(super) fn begin(&self, sector: SectorId) -> Option<Running<'_>> {
        if !self.0.lock().insert(sector) {
            return None;
        }
        Some(Running {
            requests: self,
            sector,
        })
    }

    pub(super) fn is_running(&self, sector: SectorId) -> bool {
        self.0.lock().contains(&sector)
    }
}

/// The guard of a running request.
pub(super) struct Running<'a> {
    requests: &'a SingleFlight,
    sector: SectorId,
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.requests.0.lock().remove(&self.sector);
    }
}
