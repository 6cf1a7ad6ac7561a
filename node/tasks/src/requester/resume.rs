//! Resumes stored tasks after a restart, with the results that they already have.

use std::sync::Arc;

use mesh30k_blobs::Protection;
use mesh30k_runtime::supervise::spawn;
use mesh30k_tasks_core::backlog::TaskKind;
use mesh30k_tasks_core::driver::losses_in_restart;
use mesh30k_tasks_core::record::{Event, TaskRecord};
use mesh30k_tasks_core::status::TaskState;
use mesh30k_types::failure::Failure;

use super::backlog::{self, Admission, Commands};
use super::context::Context;
use super::shared_task::SharedTask;
use super::submission::{inputs_of, lease_remaining_inputs};
use super::task::Task;
use crate::services::blocking;

/// After a restart, this many of a running task's latest results are released again.
const UNRELEASED_MAX: usize = 1_024;

/// Protects the inputs and unread outputs of stored tasks from eviction until they are leased. The
/// blob store evicts nothing in its first minute, but that is too short for a long queue, because
/// the first lease of each blob hashes it.
pub(super) fn protect_blobs<'a>(
    context: &Context,
    tasks: impl Iterator<Item = &'a Task>,
) -> Protection {
    let mut files = Vec::new();
    let mut directories = Vec::new();
    for Task(SharedTask { task, .. }) in tasks {
        let record = task.record();
        for (part, checkpoint) in record.checkpoints() {
            let protection = context.services.blobs.protect(&[], &[checkpoint.tree]);
            task.protect_checkpoint(part, checkpoint.tree, protection);
        }

        let unread = record
            .results()
            .filter(|(part, _)| !record.is_output_read(*part));
        files.extend(unread.map(|(_, result)| result.output));
        if !record.is_settled() {
            let (module, inputs, trees) = inputs_of(&task.submission().spec);
            files.extend(inputs.into_iter().chain(module));
            directories.extend(trees);
        }
    }

    context.services.blobs.protect(&files, &directories)
}

/// Puts a stored task's results back into the cache. Resumes it if it is in progress, and else adds
/// it to `idle`.
pub(super) fn resume(task: &Task, idle: &mut Vec<Task>, protection: Protection) {
    let stored = &task.0.task;
    let submission = &stored.submission();
    {
        // The cache keys are those of the latest revision.
        let record = stored.record();
        for (part, result) in record.results() {
            if record.revision_of(part) == record.latest_revision() {
                task.0.remember(part, result);
            }
        }
    }

    let is_settled = stored.record().is_settled();
    let is_in_progress = is_in_progress(&stored.record());
    let losses = losses_in_restart(submission, &stored.record());
    for run in losses.runs {
        task.0.context.release(run.on.host, run.id);
    }
    for event in losses.events {
        stored.log(event);
    }

    if is_settled || !is_in_progress && stored.record().ended().is_none() {
        idle.push(task.clone());
        return;
    }

    stored.mark_started();
    let holds_class = TaskKind::of(&submission.spec.options) == TaskKind::Queued
        && is_half_placed(&stored.record());
    let turn = holds_class.then(|| task.0.context.backlog.resume(task));
    let resumed = task.clone();
    spawn("task-resume", async move {
        restore_results(&resumed.0).await;
        resumed.start(readmit(&resumed.0).await, turn);
        drop(protection);
    });
}

/// Queues the tasks that waited before a restart. The backlog starts only then, so that no new task
/// overtakes them.
pub(super) fn start_backlog(
    context: Arc<Context>,
    commands: Commands,
    idle: Vec<Task>,
    protection: Protection,
) {
    let (settled, waiting): (Vec<_>, Vec<_>) = idle
        .into_iter()
        .partition(|task| task.0.task.record().is_settled());

    let protection_of_settled = protection.clone();
    // One at a time, because thousands of unread tasks would otherwise take a thread and a file
    // each.
    spawn("task-resume", async move {
        for task in settled {
            restore_results(&task.0).await;
        }
        drop(protection_of_settled);
    });

    let shutdown = context.services.shutdown.clone();
    let run = async move {
        for task in waiting {
            restore_results(&task.0).await;
            task.enqueue(readmit(&task.0).await).await;
        }
        drop(protection);
        backlog::run(context, commands).await;
    };
    spawn("task-backlog", shutdown.run_until_cancelled_owned(run));
}

/// Returns whether a task has a run on a host, or a host to pay.
fn is_in_progress(record: &TaskRecord) -> bool {
    record.placed_runs().next().is_some() || !record.tabs().is_empty()
}

/// Returns whether a free task with several parts has yet to place some.
fn is_half_placed(record: &TaskRecord) -> bool {
    let has_unplaced = record
        .waiting()
        .iter()
        .any(|part| record.runs_of(*part).is_empty());
    has_unplaced
        && record.waiting().len() > 1
        && record.ended().is_none()
        && record.placed_runs().all(|run| run.free.is_some())
        && record.tabs().is_empty()
}

async fn restore_results(shared: &SharedTask) {
    if shared.task.record().results().next().is_none() {
        return;
    }
    let shared = shared.clone();
    let restored = blocking(move || {
        lease_unread_outputs(&shared);
        let is_settled = shared.task.record().is_settled();
        if is_settled {
            Ok(())
        } else {
            release_latest(&shared)
        }
    });
    if let Err(error) = restored.await {
        tracing::warn!(%error, "cannot sync results to disk; their hosts keep them");
    }
}

async fn readmit(SharedTask { context, task }: &SharedTask) -> Admission {
    // A missing input fails the task when its part is attempted.
    let inputs = lease_remaining_inputs(context, &task.submission()).await;
    context.backlog.readmit(&task.submission(), inputs)
}

/// Protects unread outputs from eviction. A task syncs its outputs before it ends, so only a
/// running one can lose some.
fn lease_unread_outputs(shared: &SharedTask) {
    let SharedTask { context, task } = shared;
    let record = task.record();
    let is_running = record.state() == TaskState::Running;
    let unread = record
        .results()
        .filter(|(part, _)| !record.is_output_read(*part));
    let unread: Vec<_> = unread.map(|(part, it)| (part, it.output)).collect();
    drop(record);

    for (part, output) in unread {
        match context.services.blobs.get(context.services.me(), &output) {
            Some(lease) => shared.keep_output(part, lease),
            None if is_running => task.log(Event::OutputLost { part }),
            None => {}
        }
    }
}

/// Repeats the releases that the restart may have interrupted.
fn release_latest(SharedTask { context, task }: &SharedTask) -> Result<(), Failure> {
    let record = task.record();
    let ended = record.ended_parts(0).count();
    let latest = record.ended_parts(ended.saturating_sub(UNRELEASED_MAX));
    let runs: Vec<_> = latest
        .filter_map(|part| record.latest_run(part).copied())
        .collect();
    drop(record);

    // A host may delete a result only once this node's copy and its journal are on disk.
    let outputs: Vec<_> = runs
        .iter()
        .filter_map(|run| task.outputs().get(&run.id.part).cloned())
        .collect();
    context.services.blobs.sync_all(&outputs)?;
    task.journal
        .sync()
        .map_err(|error| Failure::internal(error.to_string()))?;

    for run in runs {
        context.release(run.on.host, run.id);
    }
    Ok(())
}
