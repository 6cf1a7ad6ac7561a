//! Finds the results that a task already has: its own from before a restart, and those in the cache.

use mesh30k_runtime::supervise::spawn;
use mesh30k_tasks_core::record::Event;
use mesh30k_tasks_core::status::TaskState;
use mesh30k_types::failure::Failure;

use super::funding::Funding;
use super::submission::lease_remaining_inputs;
use super::task::Task;
use crate::services::blocking;

/// After a restart, this many of a running task's latest results are acknowledged again.
const UNACKNOWLEDGED_MAX: usize = 1_024;

/// Puts a stored task's results back into the cache, and starts its driver unless it is settled.
pub(super) fn resume(task: Task) -> Task {
    let stored = &task.0.task;
    let submission = &stored.submission;
    stored.record().results().for_each(|(part, result)| task.0.remember(part, result));
    // The job for which an agent made a call did not survive the restart. Neither did the knowledge of which parts an
    // agent has started.
    let options = &submission.spec.options;
    if (!options.callers.is_empty() || options.at_most_once) && stored.record().ended().is_none() {
        stored.log(Event::Cancelling);
    }
    let is_settled = stored.record().is_settled();
    if let Some(token) = task.token().filter(|_| is_settled) {
        task.0.context.services.tokens.forget_refund(token, (stored.id(), submission.at));
    }
    let resumed = task.clone();
    spawn("task-resume", async move {
        let funding = resumed.0.clone();
        blocking(move || lease_unread_outputs(&funding)).await;
        if is_settled {
            return;
        }
        let funding = resumed.0.clone();
        if let Err(error) = blocking(move || acknowledge_latest(&funding)).await {
            tracing::warn!(%error, "cannot sync results to disk; their hosts keep them");
        }
        // A missing input fails the task when its part is attempted.
        resumed.start(lease_remaining_inputs(&resumed.0.context, &resumed.0.task.submission.spec).await);
    });
    task
}

/// Finishes the waiting parts whose results are in the cache. This function blocks.
pub(super) fn take_cached_results(Funding { context, task }: &Funding) {
    let submission = &task.submission;
    if submission.spec.options.no_cache {
        return;
    }
    let waiting = task.record().waiting().clone();
    for part in waiting {
        // A retry of a failed part must not get the same failure from the cache.
        let has_run = task.record().latest_run(part).is_some();
        if let Some(key) = submission.cache_key(part)
            && let Some(result) = context.memory.recall(&key, submission.verify())
            && (result.exit.code() == 0 || !has_run)
            && let Some(output) = context.services.blobs.get(context.services.me(), &result.output)
        {
            let earlier = task.record().current_run(part);
            earlier.into_iter().for_each(|(on, run)| context.cancel(on.host, run));
            task.outputs().insert(part, output);
            task.log(Event::Finished { part, result });
        }
    }
}

/// Protects unread outputs from eviction. A task syncs its outputs before it ends, so only a running one can lose some.
fn lease_unread_outputs(Funding { context, task }: &Funding) {
    let record = task.record();
    let is_running = record.state() == TaskState::Running;
    let unread = record.results().filter(|(part, _)| !record.is_output_read(*part));
    let unread: Vec<_> = unread.map(|(part, it)| (part, it.output, it.run.and_then(|run| run.payment))).collect();
    drop(record);
    for (part, output, payment) in unread {
        match context.services.blobs.get(context.services.me(), &output) {
            Some(lease) => _ = task.outputs().insert(part, lease),
            None if is_running && payment.is_none() => task.log(Event::OutputLost { part }),
            None => {}
        }
    }
}

/// Repeats the acknowledgements that the restart may have interrupted.
fn acknowledge_latest(Funding { context, task }: &Funding) -> Result<(), Failure> {
    let record = task.record();
    let ended = record.ended_parts(0).count();
    let is_free = |part: &u32| {
        let run = record.parts().get(*part as usize).and_then(|state| state.result()?.run);
        run.is_some_and(|run| run.payment.is_none())
    };
    let latest = record.ended_parts(ended.saturating_sub(UNACKNOWLEDGED_MAX)).filter(is_free);
    let runs: Vec<_> = latest.filter_map(|part| record.latest_run(part)).collect();
    drop(record);
    let outputs: Vec<_> = runs.iter().filter_map(|(_, run)| task.outputs().get(&run.part).cloned()).collect();
    context.services.blobs.sync_all(&outputs)?;
    task.journal.sync().map_err(|error| Failure::internal(error.to_string()))?;
    runs.into_iter().for_each(|(on, run)| context.cancel(on.host, run));
    Ok(())
}
