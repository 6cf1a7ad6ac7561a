//! An fsync that runs in the background. The core polls its result, so the event loop never blocks
//! on it.

use std::sync::{Arc, OnceLock};

use mesh30k_consensus::storage::{DurableCallback, StoreError};

/// Wakes the validator's event loop, from any thread.
pub(crate) trait Wake: Fn() + Clone + Send + 'static {}

impl<F: Fn() + Clone + Send + 'static> Wake for F {}

/// The result of an fsync, once it is known.
pub(super) struct Fsync(Arc<OnceLock<Result<(), StoreError>>>);

impl Fsync {
    /// Returns a pending fsync, and the callback with which the store completes it. The callback
    /// also calls `wake`.
    pub(super) fn new(wake: &impl Wake) -> (Self, DurableCallback) {
        let cell = Arc::new(OnceLock::new());
        let fsync = Self(Arc::clone(&cell));
        let wake = Clone::clone(wake);
        let done = move |result: Result<(), StoreError>| {
            cell.get_or_init(|| result);
            wake();
        };
        (fsync, Box::new(done))
    }

    /// Returns whether the data is on disk, or the error of the fsync.
    pub(super) fn is_done(&self) -> Result<bool, StoreError> {
        let Some(result) = self.0.get() else {
            return Ok(false);
        };
        result.clone().map(|()| true)
    }
}
