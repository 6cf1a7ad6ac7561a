//! Whether clients see an open task as queued, and why. It is not stored.

use std::sync::Arc;

use parking_lot::Mutex;

/// How far an open task has got.
#[derive(Clone, Default)]
pub(crate) enum QueueState {
    /// The task is in the backlog.
    Waiting(SharedReason),
    /// The task is not in the backlog, but no part has been seen to start.
    #[default]
    Starting,
    Started,
}

/// What all tasks of a class wait for. It is shared, so that a change costs nothing per task.
#[derive(Clone, Default)]
pub(crate) struct SharedReason(Arc<Mutex<Option<String>>>);

impl SharedReason {
    pub(crate) fn set(&self, reason: String) {
        *self.0.lock() = Some(reason);
    }

    pub(crate) fn get(&self) -> String {
        let reason = self.0.lock().clone();
        reason.unwrap_or_else(|| "waiting in the queue".to_owned())
    }
}
