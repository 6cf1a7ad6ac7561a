//! The table of a node's tasks. It forgets old ones as the [`Retention`] policy decides.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use mesh30k_blobs::Blobs;
use mesh30k_ledger::types::{Hash, TimeMs};
use mesh30k_runtime::clock::{is_settled_for, monotonic};
use mesh30k_runtime::supervise::spawn;
use mesh30k_tasks_core::retention::{ExpiryClock, RECENT_MS, Retained, Retention, Size, is_needed, is_recent_failure};

use super::error::TaskError;
use super::stored_task::StoredTask;
use super::submission::inputs_of;
use super::task::Task;
use crate::attached::TokenId;
use crate::services::{blocking, now};

/// The tasks that the node remembers.
pub(super) struct RetainedTasks {
    tasks: Mutex<BTreeMap<Hash, Task>>,
    retention: tokio::sync::Mutex<Retention>,
}

impl RetainedTasks {
    pub(super) fn new(tasks: BTreeMap<Hash, Task>) -> Arc<Self> {
        Arc::new(Self { tasks: Mutex::new(tasks), retention: tokio::sync::Mutex::default() })
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<Hash, Task>> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a new task, and starts to forget old ones if a sweep is due. Fails if too many tasks must be kept.
    pub(super) async fn make_room(self: &Arc<Self>, token: Option<TokenId>, size: Size) -> Result<(), TaskError> {
        let mut retention = self.retention.lock().await;
        if retention.is_sweep_due(token, size, monotonic()) {
            let tasks: Vec<_> = self.lock().values().cloned().collect();
            let retained = blocking(move || {
                let clock = ExpiryClock::new(tasks.iter().map(Task::submission), expiry_time());
                tasks.iter().map(|task| expire(&task.0.task, clock.time_for(task.submission()))).collect()
            });
            let forgotten = retention.sweep(retained.await, size, monotonic());
            // Each deletion waits for the disk, and there may be thousands.
            spawn("task-retention", Arc::clone(self).forget(forgotten));
        }
        retention.admit(token, size).map_err(|full| TaskError::Unavailable(full.to_string()))
    }

    async fn forget(self: Arc<Self>, ids: Vec<Hash>) {
        for id in ids {
            let Some(task) = self.lock().get(&id).cloned() else { continue };
            // A client may have retried the task since the sweep.
            let is_retried = is_needed(&task.0.task.record(), expiry_time());
            if !is_retried && self.lock().remove(&id).is_some() {
                blocking(move || task.0.task.journal.remove()).await;
            }
        }
    }
}

/// Keeps the inputs of those tasks that have failed recently, because a retry needs them. This function blocks.
pub(super) fn keep_inputs_for_retry<'a>(blobs: &Blobs, tasks: impl IntoIterator<Item = &'a StoredTask>) {
    let mut files = Vec::new();
    let mut directories = Vec::new();
    let tasks: Vec<&StoredTask> = tasks.into_iter().collect();
    let clock = ExpiryClock::new(tasks.iter().map(|task| &task.submission), expiry_time());
    for task in tasks.into_iter().filter(|task| is_recent_failure(&task.record(), clock.time_for(&task.submission))) {
        let (module, inputs, trees) = inputs_of(&task.submission.spec);
        files.extend(inputs.into_iter().chain(module));
        directories.extend(trees);
    }
    blobs.keep(&files, &directories, RECENT_MS);
}

/// Returns the time at which to measure the age of tasks. No task is old while the clock may be wrong.
fn expiry_time() -> TimeMs {
    if is_settled_for(RECENT_MS) { now() } else { TimeMs(0) }
}

/// Lets the blob store evict the outputs of a task that is no longer needed, and describes the task for a sweep.
fn expire(task: &StoredTask, at: TimeMs) -> Retained {
    let retained = Retained::of(&task.submission, task.size, &task.record(), at);
    if !retained.is_needed {
        task.outputs().clear();
    }
    retained
}
