//! The loop that starts scheduled runs. [`mesh30k_plans_core::schedule`] decides what is due.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_ledger::types::{Hash, TimeMs};
use mesh30k_plans_core::api::{ResumeRequest, RunRow, RunState, StartRequest};
use mesh30k_plans_core::compile;
use mesh30k_plans_core::schedule::{Due, run_id};
use mesh30k_runtime::clock::monotonic;
use mesh30k_types::caller::Caller;

use super::store::{OUTDATED_REASON, Record};
use super::{Plans, Shared, is_active};
use crate::catalog::catalog;
use crate::error::PlanError;
use crate::run::Run;
use crate::services::{blocking, now};

/// The loop polls, because a timer would not notice a change of the wall clock.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long after the node's start a due run waits for the mesh, and for its tools, agents and
/// models.
const GRACE_MS: u64 = 120_000;
/// Minimum time between two attempts to start the same run. Each attempt reads all of the plan's
/// inputs.
const RETRY_MS: u64 = 10_000;

impl Plans {
    /// Starts the runs that are due. Never returns.
    pub(super) async fn schedule(&self) {
        let begun = monotonic();
        let mut attempts = BTreeMap::<Hash, TimeMs>::new();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let _scheduling = self.0.scheduling.lock().await;
            attempts.retain(|_, ended| monotonic().since_ms(*ended) < RETRY_MS);

            for (record, due) in self.blocking(Shared::due).await {
                let plan = record.definition.hash;
                let (Due::Start(tick) | Due::Skip(tick) | Due::Outdated(tick)) = due;
                let run = run_id(plan, tick);
                if attempts.contains_key(&run) {
                    continue;
                }

                // Just after the node's start, a run waits for the agents and models that it calls.
                if monotonic().since_ms(begun) >= GRACE_MS || self.is_ready(&record).await {
                    self.handle_tick(&record, due).await;
                    attempts.insert(run, monotonic());
                }
            }
        }
    }

    /// Ends a run's pause, retries its failed steps and optionally changes its budget.
    ///
    /// # Errors
    /// As for [`Run::pause`]. Also fails if the budget is already spent, if the run waits for
    /// something else, or if it has failed and its approval is revoked or another run of its
    /// schedule is active.
    pub async fn resume(
        &self,
        run: &Run,
        request: ResumeRequest,
        caller: Caller,
    ) -> Result<RunRow, PlanError> {
        let row = run.row();
        let RunRow { id, plan, .. } = row;
        let attribute = move |shared: &Shared| shared.attribute_run(plan, id, caller);
        if is_active(&row) {
            let _approvals = self.0.approvals.lock().await;
            self.blocking(attribute).await?;
            return run.resume(request).await;
        }

        let _scheduling = self.0.scheduling.lock().await;
        let _approvals = self.0.approvals.lock().await;
        if row.state == RunState::Failed {
            self.blocking(move |shared| shared.check_not_revoked(plan, caller))
                .await?;
        }
        if let Some(other) = self
            .blocking(move |shared| shared.conflicting_run(&row))
            .await
        {
            let id = other.id.short();
            let state = other.state;
            return Err(PlanError::Conflict(format!(
                "run {id} of the same schedule is {state}; wait for it to end, or cancel it"
            )));
        }

        self.blocking(attribute).await?;
        run.resume(request).await
    }

    async fn handle_tick(&self, record: &Record, due: Due) {
        let plan = record.definition.hash;
        let request = StartRequest {
            arguments: record.scheduled_arguments.clone(),
            is_trial: false,
        };
        let activator = record.activator.unwrap_or(Caller::Login);

        let (tick, problem) = match due {
            Due::Skip(tick) => (tick, Some("an earlier run had not ended".to_owned())),
            Due::Outdated(tick) => (tick, Some(OUTDATED_REASON.to_owned())),
            Due::Start(tick) => match self
                .start_run(plan, run_id(plan, tick), request, activator)
                .await
            {
                // The tick stays due, so a later poll tries again.
                Err(PlanError::Unavailable(reason)) => {
                    return self.record_tick(plan, None, Some(reason)).await;
                }
                started => (tick, started.err().map(|error| error.to_string())),
            },
        };

        self.record_tick(
            plan,
            Some(tick),
            problem.map(|reason| format!("skipped the run of {tick}: {reason}")),
        )
        .await;
    }

    async fn record_tick(&self, plan: Hash, handled: Option<TimeMs>, problem: Option<String>) {
        let saved = self.blocking(move |shared| {
            if handled.is_none() && shared.store.get(plan)?.problem == problem {
                return Ok(());
            }
            if let Some(problem) = &problem {
                tracing::warn!(plan = %plan.short(), problem, "a scheduled run did not start");
            }

            let change = |record: &mut Record| {
                if let (Some(timetable), Some(tick)) = (&mut record.timetable, handled) {
                    timetable.mark(tick);
                }
                record.problem = problem;
            };
            shared.store.update(plan, change).map(drop)
        });
        if let Err(error) = saved.await {
            tracing::warn!(plan = %plan.short(), %error, "cannot store the state of a schedule");
        }
    }

    /// Returns whether everything that a plan calls is there.
    async fn is_ready(&self, record: &Arc<Record>) -> bool {
        let services = &self.0.services;
        let agents = services.attached.callable_rows();
        let is_present = |name: &str| {
            agents
                .iter()
                .any(|row| row.name.as_str() == name && row.is_present)
        };

        let mut tools = record
            .definition
            .actions
            .iter()
            .filter_map(|action| action.tool.as_ref());
        if !services.mesh.not_ready().is_empty() || !tools.all(|tool| is_present(&tool.agent)) {
            return false;
        }

        let mut catalog = catalog(services).await;
        let record = Arc::clone(record);
        if let Some(names) = &mut catalog.agents {
            names.retain(|name| {
                is_present(name) || agents.iter().all(|row| row.name.as_str() != name)
            });
        }
        blocking(move || compile(&record.definition.source, &catalog).is_ok()).await
    }
}

impl Shared {
    /// Returns an active run of the schedule that a failed run belongs to.
    fn conflicting_run(&self, run: &RunRow) -> Option<RunRow> {
        let own = self.store.get(run.plan);
        let is_rival = |other: Arc<Record>| match &own {
            Ok(own) => own.definition.schedule.is_some() && own.is_version_of(&other),
            // The failed run's plan has been evicted.
            Err(_) => other.definition.schedule.is_some() && other.definition.name == run.name,
        };

        let mut active = self
            .runs
            .list()
            .into_iter()
            .filter(|other| other.id != run.id && is_active(other));
        active.find(|other| {
            run.state == RunState::Failed && self.store.get(other.plan).is_ok_and(is_rival)
        })
    }

    fn rewind(&self, plan: Hash, now: TimeMs) {
        let change = |record: &mut Record| {
            if let Some(timetable) = &mut record.timetable {
                timetable.rewind(now);
            }
        };
        if let Err(error) = self.store.update(plan, change) {
            tracing::warn!(plan = %plan.short(), %error, "cannot store the state of a schedule");
        }
    }

    fn due(&self) -> Vec<(Arc<Record>, Due)> {
        let now = now();
        let mut all_due = Vec::new();
        for record in self.store.all() {
            if let Some(due) = self.due_of(&record, now) {
                all_due.push((record, due));
            }
        }
        all_due
    }

    /// Returns what a plan's schedule asks for at `now`. Rewinds it if the clock has gone back.
    fn due_of(&self, record: &Record, now: TimeMs) -> Option<Due> {
        let timetable = record.timetable.as_ref()?;
        if timetable.has_clock_gone_back(now) {
            self.rewind(record.definition.hash, now);
            return None;
        }
        timetable.due(now, record.approval.as_ref()?.expires, |tick| {
            self.has_active_run(record, tick)
        })
    }

    /// Returns whether any version of a plan has an active run, apart from that of `tick`.
    fn has_active_run(&self, record: &Record, tick: TimeMs) -> bool {
        // After a crash, the tick's own run may exist. Starting it again has no effect.
        let own = run_id(record.definition.hash, tick);
        self.runs.list().iter().any(|run| {
            run.id != own
                && is_active(run)
                && self
                    .store
                    .get(run.plan)
                    .is_ok_and(|other| other.is_version_of(record))
        })
    }
}
