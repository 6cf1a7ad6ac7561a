//! The table of a node's tasks. It forgets old ones as the [`Retention`] policy decides.

use std::collections::BTreeMap;
use std::sync::Arc;

use mesh30k_blobs::Blobs;
use mesh30k_ledger::types::{Hash, TimeMs};
use mesh30k_runtime::clock::{is_settled_for, monotonic};
use mesh30k_runtime::supervise::spawn;
use mesh30k_tasks_core::record::TaskRecord;
use mesh30k_tasks_core::retention::{
    ExpiryClock, RECENT_MS, Retained, Retention, Size, is_needed, is_recent_failure,
};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::caller::Caller;
use parking_lot::{Mutex, MutexGuard};

use super::stored_task::StoredTask;
use crate::requester::error::TaskError;
use crate::requester::submission::inputs_of;
use crate::requester::task::Task;
use crate::services::{blocking, now};

/// The tasks that the node remembers.
#[derive(Default)]
pub(crate) struct RetainedTasks {
    tasks: Mutex<BTreeMap<Hash, Task>>,
    retention: tokio::sync::Mutex<Retention>,
}

impl RetainedTasks {
    pub(crate) fn lock(&self) -> MutexGuard<'_, BTreeMap<Hash, Task>> {
        self.tasks.lock()
    }

    /// Counts a new task, and starts to forget old ones if a sweep is due. Fails if too many tasks
    /// must be kept.
    pub(crate) async fn make_room(
        self: &Arc<Self>,
        submitter: Caller,
        size: Size,
    ) -> Result<(), TaskError> {
        let mut retention = self.retention.lock().await;
        if retention.is_sweep_due(submitter.payer(), size, monotonic()) {
            let tasks: Vec<_> = self.lock().values().cloned().collect();
            let retained = blocking(move || {
                let clock = ExpiryClock::new(tasks.iter().map(Task::submission), expiry_time());
                let describe = |task: &Task| {
                    (
                        expire(&task.0.task, clock.time_for(&task.submission())),
                        task.submitter(),
                    )
                };
                tasks.iter().map(describe).collect()
            });

            let forgotten = sweep(&mut retention, retained.await, submitter, size, monotonic());
            // Each deletion reads its journal, and there may be thousands.
            spawn("task-retention", Arc::clone(self).forget(forgotten));
        }

        retention
            .admit(submitter.payer(), size)
            .map_err(|full| TaskError::Unavailable(full.to_string()))
    }

    async fn forget(self: Arc<Self>, ids: Vec<Hash>) {
        for id in ids {
            let Some(task) = self.lock().get(&id).cloned() else {
                continue;
            };
            // A client may have retried the task since the sweep.
            let is_retried = is_needed(&task.0.task.record(), expiry_time());
            if is_retried
                || task.0.task.as_dependency().is_some()
                || self.lock().remove(&id).is_none()
            {
                continue;
            }
            if let Err(error) = blocking(move || task.0.task.journal.remove()).await {
                tracing::warn!(%error, "cannot remove a task's journal");
            }
        }
    }
}

/// Returns the tasks to forget. Each of `tasks` comes with its submitter. Submitters without the
/// owner's rights share a separate history, so that they cannot evict the owner's tasks. The
/// history of `caller` must leave room for the `new` task.
fn sweep(
    retention: &mut Retention,
    tasks: Vec<(Retained, Caller)>,
    caller: Caller,
    new: Size,
    now: TimeMs,
) -> Vec<Hash> {
    let mut delegated = Vec::new();
    let mut others = Vec::new();
    for (task, submitter) in tasks {
        // `retention` must count all needed tasks, because it admits the new ones.
        if !submitter.has_owner_rights() && !task.is_needed {
            delegated.push(task);
        } else {
            others.push(task);
        }
    }

    let (own_room, delegated_room) = if caller.has_owner_rights() {
        (new, Size::default())
    } else {
        (Size::default(), new)
    };
    let mut forgotten = retention.sweep(others, own_room, now);
    forgotten.extend(Retention::default().sweep(delegated, delegated_room, now));
    forgotten
}

/// Keeps the inputs of those tasks that have failed recently, because a retry needs them. Also
/// keeps outputs that differ, for their conflict, and the provenance of all tasks. This function
/// blocks.
pub(crate) fn keep_inputs_for_retry<'a>(
    blobs: &Blobs,
    tasks: impl IntoIterator<Item = &'a StoredTask>,
) {
    let mut files = Vec::new();
    let mut directories = Vec::new();

    let tasks: Vec<&StoredTask> = tasks.into_iter().collect();
    let clock = ExpiryClock::new(tasks.iter().map(|task| task.submission()), expiry_time());
    for task in &tasks {
        files.extend(provenance_of(&task.record()));
    }
    for task in tasks
        .into_iter()
        .filter(|task| is_recent_failure(&task.record(), clock.time_for(&task.submission())))
    {
        let (module, inputs, trees) = inputs_of(&task.submission().spec);
        files.extend(inputs.into_iter().chain(module));
        directories.extend(trees);

        let record = task.record();
        if record.has_disagreement() {
            files.extend(record.results().map(|(_, result)| result.output));
        }
    }

    blobs.keep(&files, &directories, RECENT_MS);
}

/// Returns the blobs that describe the revisions of a task's code.
pub(crate) fn provenance_of(record: &TaskRecord) -> Vec<BlobRef> {
    let revisions = record.revisions().iter();
    let blobs = revisions.flat_map(|revision| [revision.files(), revision.lock_file()]);
    blobs.flatten().collect()
}

/// Returns the time at which to measure the age of tasks. No task is old while the clock may be
/// wrong.
fn expiry_time() -> TimeMs {
    if is_settled_for(RECENT_MS) {
        now()
    } else {
        TimeMs(0)
    }
}

/// Lets the blob store evict the outputs of a task that is no longer needed, and describes the task
/// for a sweep.
fn expire(task: &StoredTask, at: TimeMs) -> Retained {
    let mut retained = Retained::of(&task.submission(), task.size, &task.record(), at);
    retained.is_needed |= task.as_dependency().is_some();
    if !retained.is_needed {
        task.outputs().clear();
        task.release_all_checkpoints();
    }
    retained
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::requester::storage::journal::tests::submission;

    #[test]
    fn delegated_tasks_do_not_evict_the_owners_history() {
        let submission = submission();
        let size = Size::of(&submission.spec);
        let finished = |ended_ms: u64| {
            let mut task =
                Retained::of(&submission, size, &TaskRecord::new(&submission), TimeMs(0));
            task.id = Hash::of(&ended_ms.to_le_bytes());
            task.ended = Some(TimeMs(ended_ms));
            task.is_needed = false;
            task
        };
        // Only the oldest task is the owner's.
        let tasks = (0..=1_000)
            .map(|ended_ms| match ended_ms {
                0 => (finished(0), Caller::Owner),
                _ => (finished(ended_ms), Caller::Login),
            })
            .collect();
        assert_eq!(
            sweep(
                &mut Retention::default(),
                tasks,
                Caller::Login,
                size,
                TimeMs(0)
            ),
            [finished(1).id]
        );
    }
}
