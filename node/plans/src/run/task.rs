//! Calls that run as the parts of a task: programs, agents and tools.

use std::collections::BTreeMap;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_blobs::BlobLease;
use mesh30k_ledger::types::{Hash, NodeId, TimeMs, Uftns};
use mesh30k_plans_core::action::Action;
use mesh30k_plans_core::interpreter::Call;
use mesh30k_plans_core::record::{Demand, Intent};
use mesh30k_tasks::{NewTask, Task, TaskError};
use mesh30k_tasks_core::spec::{Program, TaskSpec};
use mesh30k_tasks_core::status::{PartResult, TaskStatus};
use mesh30k_types::caller::Caller;
use mesh30k_types::failure::{Failure, FailureCode};
use tokio::time::sleep;

use super::context::Context;
use super::message::{Bill, Report, Verdict};
use super::worker::{POLL, Worker};
use crate::actions::{StorageBudget, native, reuse_key, task};
use crate::services::{blocking, now};

/// Polling for new results takes time proportional to the number of parts, so the pause between
/// polls is this long per part.
const PAUSE_PER_PART: Duration = Duration::from_micros(20);
/// A shell reports a program that a signal has killed with an exit code above this one.
const SIGNAL_BASE: u8 = 128;

/// A task and the calls that wait for it.
pub(super) struct TrackedTask {
    pub(super) id: Hash,
    pub(super) limit: Uftns,
    /// The calls that have no verdict yet, by part.
    pub(super) calls: BTreeMap<u32, Call>,
    /// True if the task was submitted before the node restarted.
    pub(super) is_restored: bool,
}

impl Worker {
    /// Makes calls that have the same batch key, and reports a verdict for each. `deadline`
    /// replaces their timeout.
    pub(super) async fn run_task(&self, calls: Vec<Call>, deadline: Option<TimeMs>) {
        // A batch whose limit was too low runs again, and asks the budget for more.
        let mut next = Some((calls, Demand::Share));
        while let Some((calls, demand)) = next.take() {
            let Some((calls, mut spec, _inputs)) = self.prepare(calls, deadline).await else {
                return;
            };
            if let Err(verdict) = self.complete_native(&mut spec, &calls).await {
                return self.report(Report::of(calls, &verdict, None)).await;
            }

            let is_local = spec.options.hosts == [self.context.services.mesh.me()];
            let is_free = is_local || matches!(spec.program, Program::Native(_));
            let demand = if is_free {
                Demand::Exactly(Uftns::ZERO)
            } else {
                demand
            };
            let Some((id, limit)) = self.open(&calls, Intent::Task, demand).await else {
                return self.report(Report::of(calls, &Verdict::Again, None)).await;
            };

            let remaining_ms = deadline.map(|deadline| deadline.since_ms(now()));
            if remaining_ms == Some(0) {
                let failure =
                    Failure::timed_out("the agent did not take the call within its timeout");
                return self
                    .report(Report::of(
                        calls,
                        &Verdict::Finished(Err(failure)),
                        Some(Bill::free(id)),
                    ))
                    .await;
            }

            spec.id = id;
            spec.options.timeout_ms = remaining_ms.or(spec.options.timeout_ms);
            spec.options.max_cost_uftns = Some(limit);
            spec.options.purpose = self.program.purpose;
            let is_freeze = self.freeze_detector();
            let tracked = TrackedTask {
                id,
                limit,
                calls: (0..).zip(calls).collect(),
                is_restored: false,
            };

            match self.submit(spec).await {
                Ok(task) => next = self.follow(&task, tracked, is_freeze).await,
                Err(verdict) => {
                    self.report(Report::of(
                        tracked.calls.into_values(),
                        &verdict,
                        Some(Bill::free(id)),
                    ))
                    .await;
                }
            }
        }
    }

    /// Continues a batch that was open when the node stopped.
    pub(super) async fn rejoin_task(&self, tracked: TrackedTask) {
        let lookup = self.context.services.tasks.find(&tracked.id.to_string());
        if let Err(error) = &lookup
            && !matches!(error, TaskError::NotFound(_))
        {
            // The task may have been paid for, so a person decides whether its calls run again.
            let verdict = Verdict::Unknown(error.to_string());
            return self
                .report(Report::of(tracked.calls.into_values(), &verdict, None))
                .await;
        }

        if let Ok(task) = lookup {
            let Some((calls, _)) = self.follow(&task, tracked, self.freeze_detector()).await else {
                return;
            };
            return self.report(Report::of(calls, &Verdict::Again, None)).await;
        }

        // A task is stored before it starts, so this one almost certainly never did. But a node
        // also forgets old tasks.
        let lost = Verdict::Unknown("the node restarted and has no record of its task".to_owned());
        let verdict = if tracked.calls.values().any(is_effect) {
            lost
        } else {
            Verdict::Again
        };

        self.report(Report::of(
            tracked.calls.into_values(),
            &verdict,
            Some(Bill::free(tracked.id)),
        ))
        .await;
    }

    /// Returns the valid calls with their task and its inputs. Reports the other calls as failed.
    async fn prepare(
        &self,
        calls: Vec<Call>,
        deadline: Option<TimeMs>,
    ) -> Option<(Vec<Call>, TaskSpec, Vec<BlobLease>)> {
        let context = Arc::clone(&self.context);
        let services = &self.context.services;
        let (calls, verdicts, spec) = blocking(move || {
            let spec = |calls: &[Call]| {
                task::spec(
                    &context.services,
                    Hash::ZERO,
                    calls,
                    &StorageBudget::default(),
                )
            };

            // If the batch as a whole is invalid, find the calls that are at fault.
            let mut verdicts = Vec::new();
            if let Ok(spec) = spec(&calls) {
                return (calls, verdicts, Ok(spec));
            }

            let mut valid = Vec::new();
            for call in calls {
                match spec(std::slice::from_ref(&call)) {
                    Ok(_) => valid.push(call),
                    Err(failure) => verdicts.push((call, Verdict::Finished(Err(failure)))),
                }
            }
            let spec = spec(&valid);
            (valid, verdicts, spec)
        })
        .await;

        if !verdicts.is_empty() {
            self.report(Report {
                verdicts,
                ..Report::default()
            })
            .await;
        }

        if let Ok((
            TaskSpec {
                program: Program::Agent(query),
                ..
            },
            _,
        )) = &spec
        {
            self.wait_for_reattach(|| async {
                deadline.is_some_and(|deadline| now() >= deadline)
                    || !matches!(
                        services.tasks.agent_price(*query).await,
                        Err(TaskError::NotFound(_))
                    )
            })
            .await;
        }

        let checked = self.check_tool(&calls.first()?.action);
        match checked.and(spec) {
            Ok((spec, inputs)) => return Some((calls, spec, inputs)),
            Err(failure) => {
                self.report(Report::of(calls, &Verdict::Finished(Err(failure)), None))
                    .await
            }
        }
        None
    }

    /// Adds the environment to a native task, and requires confinement in a trial. The error is the
    /// verdict for the task's calls.
    async fn complete_native(&self, spec: &mut TaskSpec, calls: &[Call]) -> Result<(), Verdict> {
        let Program::Native(program) = &mut spec.program else {
            return Ok(());
        };
        program.needs_confinement = self.definition.is_trial;
        let Some(first) = calls.first() else {
            return Ok(());
        };
        let resolution = native::environment(&self.context.services, &first.arguments);
        let resolved = self
            .stop
            .run_until_cancelled(resolution)
            .await
            .ok_or(Verdict::Again)?;
        program.environment = resolved.map_err(|failure| Verdict::Finished(Err(failure)))?;
        Ok(())
    }

    /// Checks that a tool is the one that the owner has approved.
    fn check_tool(&self, action: &Action) -> Result<(), Failure> {
        let (Some(wanted), attached) = (&action.tool, &self.context.services.attached) else {
            return Ok(());
        };
        let is_approved = |agent| {
            let tool = attached
                .tools(agent)
                .into_iter()
                .find(|tool| tool.name == wanted.name);
            tool.is_some_and(|tool| Action::of_tool(&wanted.agent, &tool).version == action.version)
        };

        let rows = attached
            .callable_rows()
            .into_iter()
            .filter(|row| row.is_present && row.name.to_string() == wanted.agent);
        match rows.map(|row| is_approved(row.agent)).min() {
            Some(true) => Ok(()),
            Some(false) => Err(Failure::forbidden(format!(
                "the tool {} has changed since the plan was approved; run the plan again to \
                 approve the new version",
                action.name
            ))),
            None => Err(Failure::absent(format!(
                "the MCP server {} is not attached; attach it, and resume the run",
                wanted.agent
            ))),
        }
    }

    /// Submits a task, and waits while the node has too many. The error is the verdict for its
    /// calls.
    async fn submit(&self, spec: TaskSpec) -> Result<Task, Verdict> {
        while !self.stop.is_cancelled() {
            match self
                .context
                .services
                .tasks
                .submit(NewTask::new(spec.clone(), Caller::Owner))
                .await
            {
                Ok(task) => return Ok(task),
                Err(TaskError::Full(_)) => sleep(POLL).await,
                Err(error) => return Err(Verdict::Finished(Err(error.into()))),
            }
        }
        Err(Verdict::Again)
    }

    /// Reports a task's results until it ends. Returns the calls for which its limit was too low,
    /// and what they need.
    async fn follow(
        &self,
        task: &Task,
        mut tracked: TrackedTask,
        is_freeze: impl Fn(&Failure) -> bool,
    ) -> Option<(Vec<Call>, Demand)> {
        let mut cancel = pin!(async {
            self.stop.cancelled().await;
            self.revocation.run_until_cancelled(task.cancel()).await;
            if self.revocation.is_cancelled() {
                task.revoke("its plan was revoked").await;
            }
            pending::<TaskStatus>().await
        });

        let mut status = task.status();
        let mut parts_seen = 0;
        while !status.state.has_ended() {
            // The last result is reported with the final bill, which frees the reservation for the
            // next step.
            if status.parts_done != parts_seen && status.parts_done < status.parts {
                parts_seen = status.parts_done;
                self.report(self.collect(task, &mut tracked, &status).await)
                    .await;
                sleep(PAUSE_PER_PART * status.parts).await;
            }
            status = tokio::select! {
                biased;
                never = &mut cancel => never,
                status = task.changed(status.version) => status,
            };
        }

        // The cost is an estimate until it is paid, and the run's budget needs the exact one.
        if !status.bill.owed_uftns.is_zero()
            && let Some(settled) = self.stop.run_until_cancelled(task.settled()).await
        {
            status = settled;
        }

        let mut report = self.collect(task, &mut tracked, &status).await;
        let failure = status.failure.unwrap_or_else(|| {
            Failure::incomplete(format!("task {} was cancelled", tracked.id.short()))
        });
        if failure.code == FailureCode::LimitReached
            && !tracked
                .calls
                .keys()
                .any(|part| task.may_have_started(*part))
        {
            self.report(report).await;
            task.supersede(
                "it has used up its share of the plan's budget, and the plan's run makes the \
                 remaining calls in a new task",
            );
            let lacked = tracked.limit.saturating_sub(status.bill.cost_uftns);
            return Some((
                tracked.calls.into_values().collect(),
                Demand::MoreThan(lacked),
            ));
        }

        if !tracked.calls.is_empty() && !self.stop.is_cancelled() {
            report.freeze = is_freeze(&failure).then(|| failure.clone());
            report
                .verdicts
                .extend(unfinished(task, tracked, &failure, report.freeze.is_some()));
        }
        self.report(report).await;
        None
    }

    /// Returns a report with the new results of a task, and removes their calls from `tracked`.
    async fn collect(&self, task: &Task, tracked: &mut TrackedTask, status: &TaskStatus) -> Report {
        let services = &self.context.services;
        let is_running = !status.state.has_ended();
        // If a host is caught lying, the task withdraws that host's unverified results. Hold those
        // back until the task has ended.
        let me = services.mesh.me();
        let trusts_results = services.ledger.reader().genesis().kind().trusts_reports();
        let may_withdraw = is_running && task.is_sandboxed() && !trusts_results;

        let mut results = Vec::new();
        let mut unconfirmed = BTreeMap::new();
        let finished = task.parts(0, None).filter(|row| !row.is_stopped());
        for (part, result) in finished.filter_map(|row| Some((row.part, row.result?))) {
            let Some(call) = tracked.calls.get(&part) else {
                continue;
            };
            if may_withdraw && result.run.is_some() && !is_confirmed(&result, me) {
                *unconfirmed.entry(call.step.clone()).or_default() += 1;
            } else if let Some(call) = tracked.calls.remove(&part) {
                results.push((call, result, task.output(part).await));
            }
        }

        let context = Arc::clone(&self.context);
        let is_restored = tracked.is_restored;
        let verdicts = results.into_iter().map(move |(call, result, archive)| {
            let verdict = match archive {
                Err(_) if is_restored && !is_effect(&call) => Verdict::Again,
                archive => verdict(
                    &context,
                    &call,
                    &result,
                    archive,
                    trusts_results || is_confirmed(&result, me),
                ),
            };
            (call, verdict)
        });

        let cost = status.bill.cost_uftns;
        let carbon_ug = status.bill.carbon_ug;
        let unconfirmed = is_running.then_some(unconfirmed);
        let bill = Some(Bill {
            cost,
            carbon_ug,
            unconfirmed,
            ..Bill::free(tracked.id)
        });
        Report {
            verdicts: blocking(move || verdicts.collect()).await,
            bill,
            freeze: None,
        }
    }
}

/// Returns whether this node has computed or verified a result. That is unknown for a result from
/// the task cache.
fn is_confirmed(result: &PartResult, me: NodeId) -> bool {
    result
        .run
        .is_some_and(|run| run.is_verified || run.host == me)
}

/// Returns the verdict for a part that has a result. An untrusted result is not added to the plan
/// cache. Only the task cache has it, which drops it if its host is caught lying. Blocks.
fn verdict(
    context: &Context,
    call: &Call,
    result: &PartResult,
    archive: Result<BlobLease, TaskError>,
    is_trusted: bool,
) -> Verdict {
    let output = archive
        .map_err(Failure::from)
        .and_then(|it| task::output(&context.services, call, &it, &StorageBudget::default()));
    let key = reuse_key(call).filter(|_| is_trusted);

    match output.and_then(|output| context.persist_and_cache(key, output)) {
        Ok(output) if result.run.is_none() => Verdict::Reused(output),
        Err(failure) if is_effect(call) && result.exit.code() == 0 => Verdict::Unknown(format!(
            "it has succeeded, but its result is lost: {failure}"
        )),
        Err(failure) if is_effect(call) && result.exit.code() > SIGNAL_BASE => {
            Verdict::Unknown(format!("a signal has probably killed it: {failure}"))
        }
        outcome => Verdict::Finished(outcome),
    }
}

/// Returns the verdicts for the calls of a task that has ended without their results.
fn unfinished(
    task: &Task,
    tracked: TrackedTask,
    failure: &Failure,
    is_frozen: bool,
) -> Vec<(Call, Verdict)> {
    let is_doubtful = |(part, call): (&u32, &Call)| is_effect(call) && task.may_have_started(*part);
    // One part with an unknown outcome ends the whole task. The parts that were never sent are then
    // made again instead of failing.
    let is_interrupted = is_frozen || tracked.is_restored || tracked.calls.iter().any(is_doubtful);

    let verdicts = tracked.calls.into_iter().map(|(part, call)| {
        let own_failure = task.part(part).and_then(|row| row.failure);
        let failure = own_failure.unwrap_or_else(|| failure.clone());
        let verdict = match is_doubtful((&part, &call)) {
            true if tracked.is_restored => Verdict::Unknown("the node restarted".to_owned()),
            true => Verdict::Unknown(failure.to_string()),
            false if is_interrupted => Verdict::Again,
            false => Verdict::Finished(Err(failure)),
        };
        (call, verdict)
    });
    verdicts.collect()
}

fn is_effect(call: &Call) -> bool {
    call.action.is_irreversible()
}
