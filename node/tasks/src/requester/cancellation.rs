//! Cancels many tasks at once.
//!
//! The backlog starts nothing while the tasks are selected and marked, so none of them gets the
//! cores that another has just freed. The slow work comes afterwards, for a few tasks at a time:
//! the sync, and the driver that ends the task.

use std::time::Duration;

use futures::stream::{self, StreamExt as _};
use mesh30k_home::store::StoreError;
use mesh30k_ledger::types::Hash;
use mesh30k_tasks_core::record::{Event, TaskRecord};
use mesh30k_tasks_core::status::TaskState;
use tokio::time::timeout;

use super::error::TaskError;
use super::shared_task::SharedTask;
use super::task::Task;
use super::tasks::Tasks;
use crate::services::blocking;

/// Number of tasks that are ended at the same time. They share their syncs.
const ENDING_MAX: usize = 32;
/// A task that takes longer to end, for example because of a payment, ends in the background.
const END_WAIT: Duration = Duration::from_secs(1);

impl Tasks {
    /// Cancels the open tasks among those that `select` returns, with `event`. Returns their ids
    /// once that is on disk.
    pub(crate) async fn cancel(
        &self,
        event: Event,
        select: impl FnOnce() -> Result<Vec<Task>, TaskError> + Send + 'static,
    ) -> Result<Vec<Hash>, TaskError> {
        let tasks = self
            .context()
            .backlog
            .paused(blocking(move || select().map(|tasks| mark(tasks, &event))))
            .await?;

        let ids: Vec<_> = tasks.iter().map(|task| task.0.task.id()).collect();
        let outcomes: Vec<_> = stream::iter(tasks)
            .map(end)
            .buffer_unordered(ENDING_MAX)
            .collect()
            .await;

        let errors: Vec<_> = outcomes.into_iter().filter_map(Result::err).collect();
        let Some(first) = errors.first() else {
            return Ok(ids);
        };
        Err(TaskError::Unavailable(format!(
            "{} of {} cancellations are not on disk: {first}; the tasks stop now, but cancel them \
             again if the node restarts",
            errors.len(),
            ids.len()
        )))
    }
}

/// Marks the open tasks as cancelled, and returns them. This function blocks.
fn mark(mut tasks: Vec<Task>, event: &Event) -> Vec<Task> {
    tasks.sort_by_key(|task| (task.submission().sequence, task.0.task.id()));
    tasks.dedup_by_key(|task| task.0.task.id());
    tasks.retain(|task| task.0.task.record().ended().is_none());

    // Cancel queued tasks first. One may already wait on a host, and would start as soon as a
    // running task ends.
    tasks.sort_by_cached_key(|task| task.0.task.shown(TaskState::Running) == TaskState::Running);

    for Task(SharedTask { task, .. }) in &tasks {
        let is_new = match event {
            Event::Revoked { .. } => task.record().revocation().is_none(),
            _ => !task.record().is_cancelling(),
        };
        if is_new {
            task.log(event.clone());
        }
    }
    tasks
}

async fn end(Task(SharedTask { context, task }): Task) -> Result<(), StoreError> {
    context.backlog.on_cancelled(task.submission().sequence);
    _ = timeout(END_WAIT, task.wait_for(TaskRecord::ended)).await;
    task.sync().await
}
