//! The plan service: it stores plans, and decides whether and when they run.
//!
//! `submit` checks, hashes and simulates a plan. `start` is the only caller of [`Runs::start`], and
//! `scheduler` uses it for each tick.

mod approval;
mod inputs;
mod policy;
mod scheduler;
mod start;
mod stopped;
mod store;
mod submit;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::tokens::EndedPlans;
use mesh30k_home::store::{Batch, Table};
use mesh30k_plans_core::api::{
    ApproveRequest, InputRow, PlanDetail, PlanRow, RunRow, RunState, Simulation,
};
use mesh30k_plans_core::catalog::Catalog;
use mesh30k_plans_core::value::Value;
use mesh30k_runtime::supervise::spawn_restarted;
use mesh30k_types::caller::Caller;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

use self::policy::Policy;
pub use self::stopped::StoredPlans;
use self::store::{Record, Store};
use crate::catalog::catalog;
use crate::error::PlanError;
use crate::run::Runs;
use crate::services::{Services, blocking, now};

/// Maximum number of the owner's plans that are checked, simulated or started at the same time.
const OWNER_SLOTS: usize = 4;
const EPOCH_KEY: &[u8] = b"epoch";
/// Maximum time that a request waits for a slot.
const SLOT_WAIT: Duration = Duration::from_secs(60);

/// A cheaply cloneable handle to the node's plans.
#[derive(Clone)]
pub struct Plans(Arc<Shared>);

struct Shared {
    services: Arc<Services>,
    store: Store,
    runs: Runs,
    owner_slots: Arc<Semaphore>,
    /// All spending tokens share one slot, so they cannot delay the owner.
    token_slot: Arc<Semaphore>,
    /// Held from checking that a schedule has no active run until a run of it has started or
    /// resumed.
    scheduling: Mutex<()>,
    /// Held from checking an approval until its run has started or resumed, and during a
    /// revocation. Lock it after `scheduling`.
    approvals: Mutex<()>,
}

/// Skips the due ticks if the store has a new epoch. After a restore or a repair, the store may
/// have forgotten a run, which its schedule must not repeat.
fn follow_epoch(services: &Services, plans: &Store) -> io::Result<()> {
    let store = &services.store;
    if store
        .get_json(Table::Schedules, EPOCH_KEY)
        .map_err(io::Error::other)?
        == Some(store.epoch())
    {
        return Ok(());
    }
    plans.skip_due_ticks(now())?;
    let mut batch = Batch::default();
    batch
        .put_json(Table::Schedules, EPOCH_KEY, &store.epoch())
        .map_err(io::Error::other)?;
    store.write(batch).map_err(io::Error::other)
}

impl Plans {
    /// Loads the stored plans, and resumes their runs and schedules.
    pub fn open(services: Services) -> io::Result<Self> {
        let services = Arc::new(services);
        let store = Store::open(&services.data_dir)?;
        follow_epoch(&services, &store)?;
        let runs = Runs::open(Arc::clone(&services))?;

        let [owner_slots, token_slot] =
            [OWNER_SLOTS, 1].map(|slots| Arc::new(Semaphore::new(slots)));
        let plans = Self(Arc::new(Shared {
            services,
            store,
            runs,
            owner_slots,
            token_slot,
            scheduling: Mutex::default(),
            approvals: Mutex::default(),
        }));

        spawn_restarted("plan-schedules", plans.clone(), |plans| {
            Box::pin(async {
                plans
                    .0
                    .services
                    .shutdown
                    .run_until_cancelled(plans.schedule())
                    .await
                    .unwrap_or_default()
            })
        });
        Ok(plans)
    }

    pub fn runs(&self) -> &Runs {
        &self.0.runs
    }

    /// Returns what a plan can use now.
    ///
    /// # Errors
    /// Fails if the policy is invalid. Only the owner learns the details.
    pub async fn catalog(&self, caller: Caller) -> Result<Catalog, PlanError> {
        let hidden = || {
            PlanError::Conflict(
                "the node's policy for plans is invalid; ask its owner to correct it".into(),
            )
        };
        let policy = self.blocking(Shared::policy).await.map_err(|error| {
            if caller.has_owner_rights() {
                error
            } else {
                hidden()
            }
        })?;
        Ok(Catalog {
            denied: policy.denied(),
            ..catalog(&self.0.services).await
        })
    }

    /// Returns the stored plans, newest first.
    pub async fn list(&self) -> Vec<PlanRow> {
        self.blocking(|shared| {
            let policy = shared.policy();
            shared
                .store
                .all()
                .iter()
                .map(|record| shared.row_under(&policy, record))
                .collect()
        })
        .await
    }

    /// Returns a plan with its graph and its latest simulation.
    ///
    /// # Errors
    /// Fails unless `id` is the start of exactly one plan's hash, and the stored plan can be read.
    pub async fn detail(&self, id: String) -> Result<PlanDetail, PlanError> {
        self.blocking(move |shared| {
            let record = shared.store.find(&id)?;
            shared.detail(&record, shared.store.simulation(record.definition.hash)?)
        })
        .await
    }

    /// Signs an approval, which replaces any earlier one.
    ///
    /// # Errors
    /// Fails if the plan is unknown, the policy denies one of its actions, the request exceeds a
    /// limit, or only the owner may approve the plan.
    pub async fn approve(
        &self,
        id: String,
        request: ApproveRequest,
        caller: Caller,
    ) -> Result<PlanRow, PlanError> {
        self.blocking(move |shared| {
            let record = shared.store.find(&id)?;
            shared.policy()?.check(&record.definition.actions)?;
            if !caller.has_owner_rights() {
                let limit_mib = shared.services.tasks.resources().limits.memory_mib;
                approval::check_login(&record.row(), &record.definition, limit_mib)?;
            }

            let approval = approval::sign(
                &shared.services.identity.account(),
                &record.row(),
                request,
                now(),
            )?;

            let change = |record: &mut Record| {
                // The store is locked here, so a concurrent revocation is not overwritten.
                record.check_caller(caller)?;
                if let Some(timetable) = &mut record.timetable {
                    timetable.forget_after(approval.signed_at);
                }
                record.approval = Some(approval);
                record.approver = Some(caller);
                record.was_approved = true;
                record.is_revoked = false;
                Ok(())
            };
            Ok(shared.row(&*shared.store.try_update(record.definition.hash, change)?))
        })
        .await
    }

    /// Removes a plan's approval, stops its schedule and cancels its active runs, or deletes a
    /// proposal.
    ///
    /// # Errors
    /// Fails if the plan is unknown or the change cannot be stored.
    pub async fn revoke(&self, id: String) -> Result<PlanRow, PlanError> {
        let hash = self
            .blocking(move |shared| shared.store.find(&id))
            .await?
            .definition
            .hash;

        let _approvals = self.0.approvals.lock().await;
        // The runs end first, so that a crash cannot leave a revoked plan with a run that resumes.
        let mut cancelled = Ok(());
        for row in self.0.runs.list() {
            if row.plan == hash {
                let outcome = self.end_revoked_run(&row).await;
                cancelled = cancelled.and(outcome);
            }
        }

        let revoked = self
            .blocking(move |shared| shared.store.revoke(hash).map(|record| shared.row(&record)))
            .await;
        cancelled.and(revoked)
    }

    /// Ends the runs and schedules that dashboard logins have started, and revokes the plans that
    /// they have approved. The owner's approvals stay.
    ///
    /// # Errors
    /// Fails if a change cannot be stored.
    pub async fn revoke_logins(&self) -> Result<EndedPlans, PlanError> {
        let mut ended = self.end_work_of_logins().await?;
        for record in self.blocking(|shared| shared.store.all()).await {
            if record.approver == Some(Caller::Login) {
                self.revoke(record.definition.hash.to_string()).await?;
                ended.revoked_plans += 1;
            }
        }
        Ok(ended)
    }

    async fn end_work_of_logins(&self) -> Result<EndedPlans, PlanError> {
        let _scheduling = self.0.scheduling.lock().await;
        let _approvals = self.0.approvals.lock().await;
        let mut ended = EndedPlans::default();
        for record in self.blocking(|shared| shared.store.all()).await {
            let stops_schedule =
                record.timetable.is_some() && record.activator != Some(Caller::Owner);
            if !stops_schedule && record.runs_of_logins.is_empty() {
                continue;
            }

            for row in self.0.runs.list() {
                if record.runs_of_logins.contains(&row.id) {
                    self.end_revoked_run(&row).await?;
                    ended.cancelled_runs += usize::from(is_active(&row));
                }
            }

            let change = move |record: &mut Record| {
                record.runs_of_logins.clear();
                if stops_schedule {
                    record.timetable = None;
                }
            };
            self.blocking(move |shared| shared.store.update(record.definition.hash, change))
                .await?;
            ended.stopped_schedules += usize::from(stops_schedule);
        }
        Ok(ended)
    }

    /// Cancels an active run of a revoked plan. A failed run is left as it is, because the owner
    /// can resume it after a new approval.
    async fn end_revoked_run(&self, row: &RunRow) -> Result<(), PlanError> {
        let run = self.0.runs.find(&row.id.to_string())?;
        // The jobs of a run that was cancelled earlier may still be in their grace period.
        if is_active(row) || row.state == RunState::Cancelled {
            run.deny_grace();
        }
        if !is_active(row) {
            return Ok(());
        }

        match run.cancel().await {
            Err(error) if is_active(&run.row()) => Err(error),
            _ => Ok(()),
        }
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Shared) -> T + Send + 'static,
    ) -> T {
        let shared = Arc::clone(&self.0);
        blocking(move || work(&shared)).await
    }

    async fn slot(&self, caller: Caller) -> Result<OwnedSemaphorePermit, PlanError> {
        let slots = Arc::clone(if caller.has_owner_rights() {
            &self.0.owner_slots
        } else {
            &self.0.token_slot
        });
        let slot = tokio::time::timeout(SLOT_WAIT, slots.acquire_owned())
            .await
            .ok()
            .and_then(Result::ok);
        slot.ok_or_else(|| {
            PlanError::Unavailable("the node is busy with other plans; try again later".into())
        })
    }
}

/// These methods block.
impl Shared {
    fn policy(&self) -> Result<Policy, PlanError> {
        Policy::load(&self.services)
    }

    fn row(&self, record: &Record) -> PlanRow {
        self.row_under(&self.policy(), record)
    }

    fn row_under(&self, policy: &Result<Policy, PlanError>, record: &Record) -> PlanRow {
        let permission = policy
            .as_ref()
            .map_err(Clone::clone)
            .and_then(|policy| self.permission(policy, record));
        let mut row = PlanRow {
            may_run: permission.is_ok(),
            folder: self.store.folder_of(record),
            ..record.row()
        };

        match (&record.timetable, &record.approval, permission) {
            (Some(timetable), Some(approval), Ok(_)) => {
                row.next_run = timetable.next(now(), approval.expires);
                if row.next_run.is_none() {
                    let advice =
                        format!("extend it with `mesh30k plan approve {}`", row.hash.short());
                    row.problem = Some(format!(
                        "the approval expires before the next run; {advice}"
                    ));
                }
            }
            (Some(_), _, Err(error)) => row.problem = Some(error.to_string()),
            _ => {}
        }
        row
    }

    fn detail(
        &self,
        record: &Record,
        simulation: Option<Simulation>,
    ) -> Result<PlanDetail, PlanError> {
        let definition = &record.definition;
        let input = |(path, value): (&String, &Value)| {
            let (hash, bytes) = match value {
                Value::File(blob) => (Some(blob.hash), blob.size),
                Value::Directory(blob) => {
                    let tree = self.services.blobs.tree(self.services.mesh.me(), blob);
                    (
                        Some(blob.hash),
                        tree.map_or(0, |(tree, _)| tree.files().map(|(_, file)| file.size).sum()),
                    )
                }
                _ => (None, 0),
            };
            InputRow {
                path: path.clone(),
                hash,
                bytes,
                is_bound_by_path: record.by_path.contains(path),
            }
        };

        let program = definition.compile()?;
        let limit_mib = self.services.tasks.resources().limits.memory_mib;
        let needs_cli_to_approve = record.is_revoked
            || approval::check_login(&record.row(), definition, limit_mib).is_err();
        Ok(PlanDetail {
            needs_cli_to_approve,
            plan: self.row(record),
            source: definition.source.clone(),
            steps: program.rows(),
            purpose: program.purpose,
            parameters: program.parameters,
            inputs: definition.inputs.iter().map(input).collect(),
            simulation,
        })
    }
}

/// Returns whether a run may continue without the owner resuming it after a failure.
const fn is_active(run: &RunRow) -> bool {
    matches!(
        run.state,
        RunState::Running | RunState::Waiting | RunState::Paused
    )
}
