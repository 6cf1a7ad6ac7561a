//! Takes the results of a task's parts from the cache.
//!
//! The key of a result covers all that the requester sends. A native job also reads its host's
//! files, unless it has an image. So its result counts only if the task may use that host, and the
//! host confirms that its programs are older than the result.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use mesh30k_blobs::BlobLease;
use mesh30k_ledger::types::{NodeId, TimeMs};
use mesh30k_tasks_core::record::{Event, Submission};
use mesh30k_tasks_core::spec::Program;
use mesh30k_tasks_core::status::PartResult;
use mesh30k_tasks_wire::ProgramAgeRequest;

use crate::requester::context::Context;
use crate::requester::shared_task::SharedTask;
use crate::services::{blocking, now};

const UNCHECKED_FILES: &str = "results come from the cache, which notices changes to a host's \
    programs, but not to its libraries or other system files; --rerun ignores it";

/// A result in the cache.
pub(crate) struct Hit {
    part: u32,
    result: PartResult,
    output: BlobLease,
    host: NodeId,
    /// When the task that computed it was submitted.
    at: TimeMs,
}

/// Returns a hit for each waiting part, or `None` if one has none. This function blocks.
pub(crate) fn find_all(shared: &SharedTask) -> Option<Vec<Hit>> {
    let waiting = shared.task.record().waiting().clone();
    waiting.into_iter().map(|part| find(shared, part)).collect()
}

/// Finishes the waiting parts whose results are in the cache, and are still current.
pub(super) async fn take_results(shared: &SharedTask) {
    let task = shared.clone();
    let hits = blocking(move || {
        let waiting = task.task.record().waiting().clone();
        Vec::from_iter(waiting.into_iter().filter_map(|part| find(&task, part)))
    });
    let hits = keep_current(shared, hits.await).await;
    if hits.is_empty() {
        return;
    }

    let shared = shared.clone();
    blocking(move || finish(&shared, hits)).await;
}

/// Drops the hits that their hosts do not confirm.
pub(crate) async fn keep_current(shared: &SharedTask, mut hits: Vec<Hit>) -> Vec<Hit> {
    let Some(command) = command_on_host(&shared.task.submission()) else {
        return hits;
    };

    let hosts: BTreeSet<_> = hits.iter().map(|hit| hit.host).collect();
    let answers = hosts
        .iter()
        .map(|host| programs_changed_at(&shared.context, *host, command.clone()));
    let answers = join_all(answers).await;
    let changed_at: BTreeMap<_, _> = hosts.into_iter().zip(answers).collect();

    hits.retain(|hit| matches!(changed_at.get(&hit.host), Some(Some(at)) if *at < hit.at));
    hits
}

/// Returns the command of a task that reads its hosts' files.
fn command_on_host(submission: &Submission) -> Option<String> {
    match &submission.spec.program {
        Program::Native(program)
            if program.is_idempotent && submission.spec.program.layers().is_none() =>
        {
            Some(program.requirements().command)
        }
        _ => None,
    }
}

/// Returns the latest time at which a host's programs may have changed, on this node's clock.
async fn programs_changed_at(context: &Context, host: NodeId, command: String) -> Option<TimeMs> {
    let age_ms = if host == context.services.me() {
        context.executor.program_age_ms(command).await
    } else {
        let answer = context.call(host, ProgramAgeRequest { command }).await;
        answer.map_err(Into::into)
    };
    let age_ms = age_ms
        .inspect_err(
            |error| tracing::debug!(%host, %error, "cannot get the age of a host's programs"),
        )
        .ok();
    tracing::debug!(%host, ?age_ms, "asked a host whether its cached results hold");
    Some(TimeMs(now().0.saturating_sub(age_ms.flatten()?)))
}

fn find(SharedTask { context, task }: &SharedTask, part: u32) -> Option<Hit> {
    let submission = &task.submission();
    if submission.spec.options.no_cache {
        return None;
    }
    let (result, at) = context
        .memory
        .recall(&submission.cache_key(part)?, submission.verify())?;

    // A retry of a failed part must not get the same failure from the cache.
    if result.exit.code() != 0 && task.record().latest_run(part).is_some() {
        return None;
    }
    let host = result.run?.host;
    if submission.is_native() && !submission.spec.options.allows(host) {
        return None;
    }

    let output = context
        .services
        .blobs
        .get(context.services.me(), &result.output)?;
    Some(Hit {
        part,
        result,
        output,
        host,
        at,
    })
}

fn finish(shared: &SharedTask, hits: Vec<Hit>) {
    let SharedTask { context, task } = shared;
    if command_on_host(&task.submission()).is_some() {
        task.log(Event::Warned {
            warning: UNCHECKED_FILES.to_owned(),
        });
    }

    for Hit {
        part,
        result,
        output,
        ..
    } in hits
    {
        let earlier = task.record().runs_of(part).to_vec();
        for run in earlier {
            context.release(run.on.host, run.id);
        }
        shared.keep_output(part, output);
        task.log(Event::Cached { part, result });
    }
}
