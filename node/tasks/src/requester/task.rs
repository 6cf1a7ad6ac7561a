//! A client's handle to one task.

use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::tasks::{ProofRow, RetryRequest};
use mesh30k_blobs::BlobLease;
use mesh30k_ledger::types::{NodeId, TimeMs, Uftns};
use mesh30k_runtime::supervise::spawn;
use mesh30k_tasks_core::backlog::TaskKind;
use mesh30k_tasks_core::record::{Event, PartState, Submission};
use mesh30k_tasks_core::retention::Size;
use mesh30k_tasks_core::spec::secrets::Secrets;
use mesh30k_tasks_core::spec::{NewCode, NewLimits, Program, SpecError, TaskSpec, check_mandate};
use mesh30k_tasks_core::status::{TaskState, TaskStatus, TimelineEntry};
use mesh30k_types::caller::Caller;
use mesh30k_types::checkpoint::CheckpointChoice;
use mesh30k_types::failure::Failure;
use mesh30k_types::native::{Requirements, ResourceRequest};
use tracing::Instrument as _;

use super::backlog::{Admission, HeldTurn};
use super::context::Context;
use super::dependencies::{self, Dependency};
use super::driver::cache::{self, Hit};
use super::driver::drive;
use super::driver::proof::Proof;
use super::error::TaskError;
use super::shared_task::SharedTask;
use super::storage::queue_state::QueueState;
use super::storage::stored_task::{QUIET_MS, StoredTask};
use super::submission::token_rights::{check_retry, lease_own_inputs};
use super::submission::{read_listings, sync_inputs};
use crate::executor::check_task_listings;
use crate::services::blocking;

/// How long a retry waits for the payments of the earlier run. It is shorter than the client's
/// default timeout.
const SETTLE_WAIT: Duration = Duration::from_secs(20);

/// A task that this node runs for a client. Clones refer to the same task, and dropping them does
/// not affect it.
#[derive(Clone)]
pub struct Task(pub(super) SharedTask);

impl Task {
    pub fn status(&self) -> TaskStatus {
        self.0.task.status()
    }

    /// Returns the outcome of [`Self::status`], which is cheaper than the whole status.
    pub(crate) fn outcome(&self) -> TaskState {
        let outcome = self.0.task.record().outcome();
        self.0.task.shown(outcome)
    }

    pub fn submitter(&self) -> Caller {
        self.submission().submitter
    }

    /// Returns whether the task has effects that must not be repeated without the submitter's
    /// consent.
    pub fn is_at_most_once(&self) -> bool {
        self.0.task.is_at_most_once()
    }

    /// Returns whether the task was submitted or has ended after `time`. This is cheaper than
    /// [`Self::status`].
    pub fn was_submitted_or_ended_after(&self, time: TimeMs) -> bool {
        self.submission().at > time
            || self
                .0
                .task
                .record()
                .ended()
                .is_some_and(|ended| ended > time)
    }

    pub(crate) fn submission(&self) -> Arc<Submission> {
        self.0.task.submission()
    }

    /// Returns what the task will still pay for its results. A settled task has given up its debts.
    pub(crate) fn owed(&self) -> Uftns {
        let record = self.0.task.record();
        if record.is_settled() {
            return Uftns::ZERO;
        }
        record.bill().owed_uftns
    }

    /// Returns whether an agent may have started a part of an at-most-once task.
    pub fn may_have_started(&self, part: u32) -> bool {
        self.0.task.sent().contains(&part)
    }

    /// Returns whether the task runs a WASI program.
    pub fn is_sandboxed(&self) -> bool {
        matches!(self.0.task.submission().spec.program, Program::Wasm(_))
    }

    /// Returns whether a dashboard login may run the task again, unchanged. A retry keeps the
    /// rights of the task's submitter, so it must not reach anything that a login cannot.
    pub fn may_be_retried_by_login(&self) -> bool {
        let submission = self.submission();
        let options = &submission.spec.options;
        let is_owners = submission.submitter.has_owner_rights();

        let is_harmless = match &submission.spec.program {
            Program::Wasm(_) => true,
            Program::Agent(_) => !is_owners,
            Program::Native(program) => {
                // Only the CLI sets a directory. Another task may be a step of a revoked plan.
                let is_command = options.work_dir.is_some() || options.output_dir.is_some();
                let has_models = submission.spec.program.connectivity().has_models;
                is_owners && is_command && !program.needs_network && !has_models
            }
        };
        is_harmless && !self.is_at_most_once()
    }

    /// Returns whether the task runs a native program.
    pub fn is_native(&self) -> bool {
        matches!(self.0.task.submission().spec.program, Program::Native(_))
    }

    pub fn timeline(&self) -> Vec<TimelineEntry> {
        self.0.task.record().timeline().to_vec()
    }

    /// Waits until the task's version exceeds `after`.
    pub async fn changed(&self, after: u64) -> TaskStatus {
        let task = &self.0.task;
        let reason = task.backlog_reason();
        let mut changes = task.changes();
        // The backlog changes the reason of a whole class at once, and does not notify each task.
        let check_every = Duration::from_millis(QUIET_MS);
        while tokio::time::timeout(check_every, changes.wait_for(|version| *version > after))
            .await
            .is_err()
        {
            if task.backlog_reason() != reason {
                task.notify();
            }
        }
        self.status()
    }

    /// Waits until the task has ended and has paid its hosts.
    pub async fn settled(&self) -> TaskStatus {
        self.0
            .task
            .wait_for(|record| record.is_settled().then_some(()))
            .await;
        self.status()
    }

    /// Waits for the output archive of a part. From then on, the blob store may evict the archive.
    ///
    /// # Errors
    /// Fails if the part does not exist, has ended without a result, or the result has been
    /// evicted.
    pub async fn output(&self, part: u32) -> Result<BlobLease, TaskError> {
        let output = self.peek_output(part).await;
        self.acknowledge(part);
        output
    }

    /// Lets the blob store evict a part's output, because a client has stored it.
    pub fn acknowledge(&self, part: u32) {
        let task = &self.0.task;
        let Some(output) = task.outputs().remove(&part) else {
            return;
        };
        if let Some(dependency) = task.as_dependency() {
            dependency.protect(&[output.blob()], &[]);
        }
        drop(output);
        let is_complete = task.record().parts_left() == 0;
        let was_last = is_complete && task.outputs().is_empty();
        task.log(if was_last {
            Event::Read
        } else {
            Event::OutputRead { part }
        });
    }

    /// Like [`Self::output`], but the archive stays protected from eviction.
    ///
    /// # Errors
    /// Fails like [`Self::output`].
    pub async fn peek_output(&self, part: u32) -> Result<BlobLease, TaskError> {
        let task = &self.0.task;
        let services = &self.0.context.services;
        let output =
            task.wait_for(
                |record| match (record.parts().get(part as usize), record.state()) {
                    (None, _) => Some(Err(TaskError::NotFound(format!(
                        "part {part} does not exist: the task has {} parts, numbered from 0",
                        record.parts().len()
                    )))),
                    (Some(state), _) if state.result().is_some() => {
                        state.result().map(|result| Ok(result.output))
                    }
                    (Some(PartState::Failed(failure)), _) => Some(Err(TaskError::Conflict(
                        format!("part {part} has no result: {failure}"),
                    ))),
                    (Some(_), TaskState::Running) => None,
                    (Some(_), state) => Some(Err(TaskError::Conflict(format!(
                        "part {part} has no result, because the task is {state}"
                    )))),
                },
            );

        let lease = services.blobs.get(services.me(), &output.await?);
        lease.ok_or_else(|| {
            TaskError::NotFound(format!(
                "the output of part {part} was evicted from the blob store; run the task again"
            ))
        })
    }

    /// Stops the task and waits until it is settled. Results that were already delivered
    /// are kept and paid. The wait lasts as long as the ledger stalls. A caller may stop waiting,
    /// and the payments continue.
    pub async fn cancel(&self) -> TaskStatus {
        self.stop(Event::Cancelling).await
    }

    /// Like [`Self::cancel`], but the jobs get no grace period, because their right was withdrawn.
    pub async fn revoke(&self, reason: &str) -> TaskStatus {
        let reason = Failure::forbidden(reason);
        self.stop(Event::Revoked { reason }).await
    }

    /// Turns a failed task into a cancelled one, because its submitter runs the unfinished parts in
    /// a new task. Otherwise it would advise a retry, which would pay for them twice.
    pub fn supersede(&self, reason: &str) {
        if self.status().state == TaskState::Failed {
            self.0.task.log(Event::Ended {
                state: TaskState::Cancelled,
                failure: Some(Failure::incomplete(reason)),
            });
        }
    }

    async fn stop(&self, event: Event) -> TaskStatus {
        if !self.status().state.has_ended() {
            self.0.task.log(event);
            self.0
                .context
                .backlog
                .on_cancelled(self.0.task.submission().sequence);
        }
        self.settled().await
    }

    /// Runs the unfinished parts of a task that failed or was cancelled, and the parts on which an
    /// attached agent failed. With `failed`, every part with a non-zero exit code runs again.
    ///
    /// # Errors
    /// Fails if there is nothing to run again, or if an input is no longer stored.
    pub(super) async fn retry(
        &self,
        RetryRequest {
            max_cost_uftns,
            mandate,
            failed,
            from_checkpoint,
            limits,
            excluded_hosts,
            code,
            secrets,
        }: RetryRequest,
        caller: Caller,
        dependencies: Vec<Arc<Dependency>>,
    ) -> Result<TaskStatus, TaskError> {
        let task = &self.0.task;
        let conflict = |reason: &str| Err(TaskError::Conflict(reason.to_owned()));
        let state = self.status().state;
        if !state.has_ended() {
            return conflict(&format!("the task is still {state}"));
        }
        if task.submission().spec.options.together {
            return conflict(
                "a task with --together has only one start time; run the command again instead",
            );
        }
        check_retry(
            &self.0.context.services,
            &task.submission(),
            max_cost_uftns.is_some() || mandate.is_some(),
        )?;

        self.check_exclusion(&excluded_hosts)?;

        if let Some(mandate) = &mandate {
            check_mandate(mandate).map_err(|error| TaskError::Invalid(error.to_string()))?;
        }
        if mandate.as_ref().is_some_and(|it| {
            (it.terms.task, it.terms.payer) != (task.id(), task.submission().payer)
        }) {
            return Err(TaskError::Invalid(format!(
                "the mandate must be for this task and from account {}",
                task.submission().payer
            )));
        }
        if max_cost_uftns.is_some() && mandate.is_none() && task.record().mandate().is_some() {
            let payer = task.submission().payer;
            return Err(TaskError::Invalid(format!(
                "account {payer} must approve the new limit; add --key with its key"
            )));
        }

        if tokio::time::timeout(SETTLE_WAIT, self.settled())
            .await
            .is_err()
        {
            return Err(TaskError::Unavailable(
                "the task's payments are still waiting for the ledger; try again later".to_owned(),
            ));
        }

        if task.record().lacks_stdin() {
            return conflict(
                "the task ended before its piped stdin did, so this node lacks the rest; run the \
                 command again",
            );
        }

        // From here on, `submission` is the task as it will run.
        let known_revision = task.record().latest_revision();
        let mut submission = task.submission();
        let revised = match code {
            Some(code) => Some(self.revise(code, from_checkpoint, &secrets)?),
            None => None,
        };
        if let Some(event) = &revised {
            submission.amend(event);
            self.check_revised(&submission).await?;
        }

        let inherited = self.lease_inherited().await?;
        let inputs = lease_own_inputs(
            &self.0.context,
            self.submitter(),
            &submission.spec,
            &inherited,
        )
        .await?;
        let inputs = sync_inputs(&self.0.context, inputs).await?;
        let admission = self.0.context.backlog.admit(&submission, inputs)?;

        // Another retry may have started during the waits above, so check again under the lock.
        let _retrying = task.retrying.lock().await;
        let status = self.status();
        let resources = changed_resources(&task.submission().spec.program, limits)?;
        let failed = failed || task.submission().agents.is_some();
        let is_outdated = task.record().latest_revision() != known_revision;
        match status.state {
            _ if !status.is_settled || is_outdated => {
                return conflict("the task is already being retried");
            }
            TaskState::Done if status.parts_failed == 0 => {
                return conflict(
                    "every part has its result; to run the program again, use \
                     `mesh30k run --rerun`",
                );
            }
            TaskState::Done if !failed && status.parts_done == status.parts => {
                return conflict(
                    "every part has its result; add --failed to run those with a non-zero exit \
                     code again",
                );
            }
            _ => {}
        }
        // With new code, the choice also covers the failed parts that only a later retry runs.
        let choices = task
            .record()
            .choose_checkpoints(from_checkpoint, failed || revised.is_some());
        let choices = choices.map_err(|refusal| TaskError::Conflict(refusal.detail))?;
        self.renew_secrets(&submission.spec, secrets).await?;

        for choice in choices {
            task.log(choice);
        }
        if let Some(event) = revised {
            task.log(event);
        }
        if let Some(resources) = resources {
            task.log(Event::LimitsChanged(resources));
        }
        if !excluded_hosts.is_empty() {
            task.log(Event::HostsExcluded(excluded_hosts));
        }
        if caller == Caller::Login {
            task.log(Event::RetriedByLogin);
        }
        task.log(Event::Retried {
            max_cost: max_cost_uftns,
            mandate,
            failed,
        });
        task.set_queue_state(QueueState::Starting);
        *task.dependencies.lock() = dependencies;
        self.enqueue(admission).await;

        let status = self.status();
        task.sync().await.map(|()| status).map_err(|error| {
            TaskError::Unavailable(format!(
                "the retry has started, but a restart may undo it: {error}; check the node's disk \
                 with `mesh30k doctor`"
            ))
        })
    }

    /// Returns the event that gives the task new code.
    fn revise(
        &self,
        mut code: Box<NewCode>,
        from_checkpoint: Option<CheckpointChoice>,
        secrets: &Secrets,
    ) -> Result<Event, TaskError> {
        let task = &self.0.task;
        let submission = task.submission();
        code.check(&submission.spec)
            .map_err(|error| TaskError::Invalid(error.to_string()))?;
        let checked = task.record().check_revision(&code, from_checkpoint);
        checked.map_err(|refusal| TaskError::Conflict(refusal.detail))?;

        // Inherited files may be among a part's mounts, which hides whether those have changed.
        let inherited = task.inherited_tree();
        if inherited.is_none() {
            code.drop_unchanged(&submission.spec);
        }

        let mut secret_names = secrets.clone();
        drop(secret_names.take_values());
        Ok(Event::Revised {
            code,
            secret_names,
            inherited,
        })
    }

    /// Applies the limits of a submission to a task with new code.
    async fn check_revised(&self, submission: &Submission) -> Result<(), TaskError> {
        let spec = &submission.spec;
        let secrets = &spec.options.secrets;
        let checked = secrets.check().map_err(Into::into);
        checked
            .and_then(|()| spec.check_parts(secrets))
            .map_err(|error| TaskError::Invalid(error.to_string()))?;
        if submission.submitter.has_owner_rights() {
            return Ok(());
        }

        check_task_listings(spec.program.mounts(), &spec.parts)
            .map_err(|refusal| TaskError::Invalid(refusal.detail))?;
        match self.0.context.tasks.upgrade() {
            Some(tasks) => {
                let size = Size::of_revision(spec);
                tasks.make_room(submission.submitter, size).await
            }
            None => Ok(()),
        }
    }

    /// Checks the hosts that a retry excludes. No later retry can allow them again, so one must
    /// remain.
    fn check_exclusion(&self, hosts: &[NodeId]) -> Result<(), TaskError> {
        if hosts.is_empty() {
            return Ok(());
        }
        let mut options = self.submission().spec.options.clone();
        if options.all {
            return Err(TaskError::Invalid(
                "each part of a task with --all has its own host; remove --exclude-host".to_owned(),
            ));
        }

        options.exclude(hosts);
        let roster = self.0.context.services.ledger.reader().roster();
        let checked = if roster.nodes.keys().any(|host| options.allows(*host)) {
            options.check_lengths()
        } else {
            Err(SpecError::NoHostLeft)
        };
        checked.map_err(|error| TaskError::Invalid(error.to_string()))
    }

    /// Leases the inherited files. They are the submitter's own, although it has not uploaded them.
    async fn lease_inherited(&self) -> Result<Vec<BlobLease>, TaskError> {
        let Some(tree) = self.0.task.inherited_tree() else {
            return Ok(Vec::new());
        };
        let services = Arc::clone(&self.0.context.services);
        let lease = move || {
            services
                .blobs
                .tree(services.me(), &tree)
                .map(|(_, leases)| leases)
        };

        let leased = read_listings(
            &self.0.context,
            &self.submission().spec,
            self.submitter(),
            lease,
        )
        .await;
        leased.map_err(|error| {
            TaskError::NotFound(format!(
                "a file of --after is no longer on this node: {error}"
            ))
        })
    }

    /// Stores the secrets of a retry.
    async fn renew_secrets(&self, spec: &TaskSpec, secrets: Secrets) -> Result<(), TaskError> {
        let task = &self.0.task;
        let needed = spec.options.secrets.names();
        let given = secrets.names();
        if given != needed {
            return Err(TaskError::Invalid(format!(
                "the task needs the secrets {needed:?}, but the retry has {given:?}"
            )));
        }
        spec.check_parts(&secrets)
            .map_err(|error| TaskError::Invalid(error.to_string()))?;

        let file = task.secret_file.clone();
        let written = blocking(move || file.write(secrets)).await;
        written.map_err(|error| {
            TaskError::Unavailable(format!("cannot store the task's secrets: {error}"))
        })
    }

    /// Proves each false receipt of this task to the validators. They see the job and its input.
    pub async fn prove(&self) -> Vec<ProofRow> {
        let lies: Vec<_> = self.0.task.record().false_receipts().copied().collect();
        let mut rows = Vec::new();
        for lie in lies {
            if self.0.task.submission().has_secrets() {
                let outcome =
                    "not proved, because the validators would need the task's secrets".to_owned();
                rows.push(ProofRow {
                    host: lie.receipt.report.host,
                    part: lie.part,
                    transaction: None,
                    outcome,
                });
            } else if let Some(job) = self.0.task.submission().job(lie.part) {
                rows.push(
                    Proof {
                        context: &self.0.context,
                        lie,
                        job,
                    }
                    .submit()
                    .await,
                );
            }
        }
        rows
    }

    /// Queues the task now, or when its dependencies have succeeded. It is cancel-safe.
    pub(super) async fn enqueue(&self, mut admission: Admission) {
        if !self.0.task.record().is_blocked() {
            return self.enqueue_now(admission).await;
        }
        let task = self.clone();
        let wait = async move {
            dependencies::wait(&task.0, &mut admission).await;
            if task.0.task.record().ended().is_some() {
                return task.start(admission, None);
            }
            task.enqueue_now(admission).await;
        };
        spawn(
            "task-dependencies",
            self.0
                .context
                .services
                .shutdown
                .clone()
                .run_until_cancelled_owned(wait),
        );
    }

    /// Puts the task into the backlog, unless it must not wait or needs no host.
    async fn enqueue_now(&self, admission: Admission) {
        let task = self.clone();
        let enqueued = blocking(move || {
            if TaskKind::of(&task.0.task.submission().spec.options) != TaskKind::Queued {
                return task.start(admission, None);
            }
            match cache::find_all(&task.0) {
                Some(hits) => task.start_if_current(hits, admission),
                None => task.0.context.backlog.push(task.clone(), admission),
            }
        });
        enqueued.await;
    }

    /// Starts the task if all of its cached results are current, and otherwise queues it. The caller
    /// does not wait for their hosts.
    fn start_if_current(self, hits: Vec<Hit>, admission: Admission) {
        let shutdown = self.0.context.services.shutdown.clone();
        let decide = async move {
            let parts = hits.len();
            if cache::keep_current(&self.0, hits).await.len() == parts {
                self.start(admission, None);
            } else {
                self.0.context.backlog.push(self.clone(), admission);
            }
        };
        spawn("task-cache", shutdown.run_until_cancelled_owned(decide));
    }

    /// Starts the task's driver.
    pub(super) fn start(&self, admission: Admission, turn: Option<HeldTurn>) {
        let driver = drive(self.0.clone(), admission, turn);
        let shutdown = self.0.context.services.shutdown.clone();
        let span = tracing::info_span!("task", id = %self.0.task.id().short());
        spawn(
            "task-driver",
            shutdown
                .run_until_cancelled_owned(Box::pin(driver))
                .instrument(span),
        );
    }

    pub(super) fn new(context: &Arc<Context>, task: StoredTask) -> Self {
        Self(SharedTask {
            context: Arc::clone(context),
            task: Arc::new(task),
        })
    }
}

/// Returns what the parts of a retry ask for, if that changes.
fn changed_resources(
    program: &Program,
    limits: NewLimits,
) -> Result<Option<ResourceRequest>, TaskError> {
    if limits == NewLimits::default() {
        return Ok(None);
    }

    // The limits of a WASI job belong to its hash, which the task's receipts and cached results
    // name.
    let Program::Native(program) = program else {
        return Err(TaskError::Invalid(
            "only a native job can be retried with other limits; start a new task with \
             `mesh30k run`"
                .to_owned(),
        ));
    };

    let requirements = Requirements {
        resources: limits.applied_to(program.resources),
        ..program.requirements()
    };
    requirements
        .check()
        .map_err(|error| TaskError::Invalid(error.to_string()))?;
    Ok(Some(requirements.resources))
}
