//! All tasks of this node: accepts new ones, and resumes stored ones.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::ops::RangeInclusive;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mesh30k_api::tasks::{QuotesAnswer, RetryRequest};
use mesh30k_home::store::StoreError;
use mesh30k_home::tokens::TokenId;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::HOW_TO_GET_FUNDS;
use mesh30k_ledger::types::{Hash, Skill, Uftns};
use mesh30k_runtime::private_file::FileError;
use mesh30k_runtime::supervise::spawn;
use mesh30k_tasks_core::record::Submission;
use mesh30k_tasks_core::retention::Size;
use mesh30k_tasks_core::spec::{AgentQuery, Program, TaskSpec};
use mesh30k_tasks_core::status::TaskStatus;
use mesh30k_tasks_wire::HostOffer;
use mesh30k_types::caller::{Caller, Payer};
use mesh30k_types::failure::Failure;
use parking_lot::{Mutex, MutexGuard};

use super::backlog::BacklogHandle;
use super::context::Context;
use super::dependencies::{self, Dependency};
use super::driver::edits::SentProjects;
use super::driver::links::Links;
use super::error::TaskError;
use super::free_work::FreeWork;
use super::memory::Memory;
use super::resume::{protect_blobs, resume, start_backlog};
use super::storage::damaged_task::DamagedTask;
use super::storage::journal::TaskJournal;
use super::storage::retention::{RetainedTasks, keep_inputs_for_retry};
use super::storage::secret_file::SecretFile;
use super::storage::stored_task::StoredTask;
use super::submission::commitments::Commitments;
use super::submission::new_task::NewTask;
use super::submission::token_rights::{advance, authorize, check_program, lease_own_inputs};
use super::submission::turns::SubmissionLocks;
use super::submission::uploads::Uploads;
use super::submission::{
    AgentSearch, find_agents, lease_inputs, prepare, store_inputs, sync_inputs,
};
use super::task::Task;
use crate::executor::check_task_listings;
use crate::gate;
use crate::host::Host;
use crate::services::{Services, blocking, now};
use crate::verifier::Verifier;

/// Maximum number of unfinished programs of a token without job rights.
const PROGRAMS_MAX: usize = 32;
/// Maximum number of tasks that unpack inherited files at the same time. Each holds a few listings
/// in memory.
const UNPACKING_MAX: usize = 2;

/// Why the stored tasks cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The tasks of this node.
pub(crate) struct Tasks {
    context: Arc<Context>,
    dir: PathBuf,
    tasks: Arc<RetainedTasks>,
    damaged: BTreeMap<Hash, DamagedTask>,
    submission_locks: SubmissionLocks,
    /// Held from counting a token's programs until its new one is admitted, so that two submissions
    /// cannot both take the last free slot.
    program_admission: tokio::sync::Mutex<()>,
    next_sequence: AtomicU64,
}

impl Tasks {
    /// Loads the stored tasks, and resumes those that are not settled. `dir` has their secrets.
    pub(crate) fn open(
        services: Arc<Services>,
        host: Arc<Host>,
        verifier: Arc<Verifier>,
        dir: &Path,
    ) -> Result<Self, OpenError> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir)
            .map_err(|error| FileError::unwritten(dir, error))?;

        let memory = Memory::open(dir)?;
        let free_work = FreeWork::start(Arc::clone(&services));
        let (backlog, commands) = BacklogHandle::new();
        let uploads = Uploads::open(&services);
        let retained = Arc::new(RetainedTasks::default());
        let context = Arc::new(Context {
            backlog,
            services,
            executor: Arc::clone(host.executor()),
            host,
            verifier,
            memory,
            tasks: Arc::downgrade(&retained),
            recent_failures: Mutex::default(),
            observed_waits: Mutex::default(),
            observed_calls: Mutex::default(),
            links: Links::default(),
            sent_projects: SentProjects::default(),
            commitments: Commitments::default(),
            unpacking: Arc::new(tokio::sync::Semaphore::new(UNPACKING_MAX)),
            free_work,
            uploads,
        });
        let registered = context.services.attached.registered().subscribe();
        spawn(
            "own-names",
            super::submission::names::remember_own(Arc::downgrade(&context), registered),
        );

        let mut tasks = BTreeMap::new();
        let mut damaged = BTreeMap::new();
        let mut idle = Vec::new();
        let mut next_sequence = 0;
        let store = &context.services.store;
        for id in TaskJournal::ids(store)? {
            match StoredTask::read(store, dir, id) {
                Ok(stored) => {
                    next_sequence = stored
                        .submission()
                        .sequence
                        .saturating_add(1)
                        .max(next_sequence);
                    let task = Task::new(&context, stored);
                    tasks.insert(task.0.task.id(), task);
                }
                Err(error) => {
                    tracing::error!(task = %id.short(), %error, "cannot resume a task");
                    damaged.insert(
                        id,
                        DamagedTask::new(store, id, &error, context.services.account(), now()),
                    );
                }
            }
        }

        // A resumed task may catch a liar at once, and must then find the other tasks.
        retained.lock().clone_from(&tasks);
        keep_inputs_for_retry(
            &context.services.blobs,
            tasks.values().map(|task| &*task.0.task),
        );
        let protection = protect_blobs(&context, tasks.values());

        for task in tasks.values() {
            let stored = &task.0.task;
            let is_blocked = stored.record().is_blocked();
            // If a dependency is missing, the wait cancels the task.
            if is_blocked
                && stored.record().ended().is_none()
                && let Ok(awaited) = dependencies::find(&stored.submission(), &tasks)
            {
                *stored.dependencies.lock() = awaited.iter().map(Dependency::on).collect();
            }
            resume(task, &mut idle, protection.clone());
        }

        let open = tasks
            .iter()
            .filter(|(_, task)| task.0.task.record().ended().is_none());
        SecretFile::sweep(dir, open.map(|(id, _)| *id), damaged.keys().copied())?;
        start_backlog(Arc::clone(&context), commands, idle, protection);
        Ok(Self {
            context,
            dir: dir.to_owned(),
            tasks: retained,
            damaged,
            submission_locks: SubmissionLocks::new(),
            program_admission: tokio::sync::Mutex::default(),
            next_sequence: AtomicU64::new(next_sequence),
        })
    }

    pub(crate) async fn submit(&self, new: NewTask) -> Result<Task, TaskError> {
        let spec = &new.spec;
        spec.check()
            .map_err(|error| TaskError::Invalid(error.to_string()))?;

        let _submitting = self.submission_locks.lock(spec.id, new.submitter).await;
        if let Some(damaged) = self.damaged.get(&spec.id) {
            return Err(damaged.refusal());
        }

        // A client may repeat its submission, and then gets the task that it has created.
        let existing = self.lock().get(&spec.id).cloned();
        if let Some(task) = existing {
            if task.submitter() != new.submitter {
                return Err(TaskError::Conflict(format!(
                    "task id {} is already in use; choose a random id",
                    spec.id
                )));
            }
            return Ok(task);
        }

        let fallback = new
            .has_free_fallback
            .then(|| new.clone().free_on(self.context.services.me()));
        // Bypass the API's gate, because a start takes locks that all callers need. The submission
        // locks and the budgets for bodies and listings bound it instead.
        match (gate::exempt(self.start(new)).await, fallback) {
            (Err(TaskError::Token(_) | TaskError::Funds(_)), Some(free)) => {
                tracing::debug!(
                    task = %free.spec.id.short(),
                    "cannot pay for a task; running it on this node"
                );
                gate::exempt(self.start(free)).await
            }
            (started, _) => started,
        }
    }

    pub(crate) async fn retry(
        &self,
        task: &Task,
        request: RetryRequest,
        caller: Caller,
    ) -> Result<TaskStatus, TaskError> {
        if !task.0.task.record().is_blocked() {
            return task.retry(request, caller, Vec::new()).await;
        }
        let dependencies = self.dependencies_of(&task.submission()).await?;
        let allows_failed = task.submission().spec.options.allow_failed;
        for dependency in &dependencies {
            dependency.check(allows_failed).map_err(|failure| {
                TaskError::Conflict(format!("the task cannot run: {failure}"))
            })?;
        }
        task.retry(request, caller, dependencies).await
    }

    async fn dependencies_of(
        &self,
        submission: &Submission,
    ) -> Result<Vec<Arc<Dependency>>, TaskError> {
        if submission.spec.options.after.is_empty() {
            return Ok(Vec::new());
        }
        let awaited = dependencies::find(submission, &self.lock())?;
        Ok(blocking(move || awaited.iter().map(Dependency::on).collect()).await)
    }

    /// Stores a task with an unused id, charges its token, and starts it.
    async fn start(&self, new: NewTask) -> Result<Task, TaskError> {
        let NewTask {
            mut spec,
            submitter,
            inline_inputs,
            has_inputs_of_node,
            skipped_agents,
            ..
        } = new;

        // Check the submitter's rights.
        let payer = submitter.payer();
        check_program(submitter, &spec.program)?;
        let mut token_name = None;
        // This check comes first, so that a token that cannot pay cannot fill the blob store
        // either.
        if let Payer::Token(token) = payer {
            token_name = authorize(&self.context.services, token, &mut spec)?;
            self.check_token(token, &spec)?;
        }
        if !submitter.has_owner_rights() {
            check_task_listings(spec.program.mounts(), &spec.parts)
                .map_err(|refusal| TaskError::Invalid(refusal.detail))?;
        }

        // Lease the inputs, so that the blob store keeps them, and decide who pays.
        let inline = store_inputs(&self.context, inline_inputs).await?;
        let inputs = if has_inputs_of_node {
            lease_inputs(&self.context, &spec, submitter).await?
        } else {
            lease_own_inputs(&self.context, submitter, &spec, &inline).await?
        };

        let mut submission = prepare(&self.context, spec, &skipped_agents, submitter).await?;
        if payer.is_token() {
            self.check_balance(&submission)?;
            submission.advance = advance(&self.context.services, &submission.spec);
            submission.token_name = token_name;
        }

        let dependencies = self.dependencies_of(&submission).await?;
        // A task with `all` has its final size only now.
        self.tasks
            .make_room(submitter, Size::of(&submission.spec))
            .await?;
        let inputs = sync_inputs(&self.context, inputs).await?;

        // Other submissions may have been admitted since the first check.
        let _admission = match payer {
            Payer::Token(token) if self.has_program_limit(token, &submission.spec) => {
                let admission = self.program_admission.lock().await;
                self.check_token(token, &submission.spec)?;
                Some(admission)
            }
            _ => None,
        };

        // Admit the task, make it durable, and only then queue it.
        let admission = self.context.backlog.admit(&submission, inputs)?;
        submission.sequence = self.next_sequence.fetch_add(1, Ordering::Relaxed);
        let dir = self.dir.clone();
        let services = Arc::clone(&self.context.services);
        let stored = blocking(move || {
            StoredTask::create(&services.store, &services.tokens, &dir, submission)
        });
        let task = Task::new(&self.context, stored.await?);
        if task.submission().spec.options.streams_stdin {
            task.expect_stdin();
        }
        self.lock().insert(task.0.task.id(), task.clone());
        *task.0.task.dependencies.lock() = dependencies;
        task.enqueue(admission).await;

        // A revocation during the submission has not seen the task.
        if task.is_token_revoked() {
            self.cancel_of_revoked_tokens().await?;
        }
        Ok(task)
    }

    pub(crate) const fn context(&self) -> &Arc<Context> {
        &self.context
    }

    /// Returns all tasks, ordered by id.
    pub(crate) fn list(&self) -> Vec<Task> {
        self.lock().values().cloned().collect()
    }

    pub(crate) fn within(&self, ids: &RangeInclusive<Hash>) -> Vec<Task> {
        self.lock()
            .range(ids.clone())
            .map(|(_, task)| task.clone())
            .collect()
    }

    pub(crate) fn damaged_within(&self, ids: &RangeInclusive<Hash>) -> Vec<DamagedTask> {
        self.damaged
            .range(ids.clone())
            .map(|(_, task)| task.clone())
            .collect()
    }

    pub(crate) async fn agent_price(&self, query: AgentQuery) -> Result<(Skill, Uftns), TaskError> {
        let (agents, median) = find_agents(&self.context, query, AgentSearch::default()).await?;
        Ok((agents.skill.unwrap_or_default(), median))
    }

    pub(crate) async fn quotes(
        &self,
        own: &Result<HostOffer, Failure>,
    ) -> Result<QuotesAnswer, TaskError> {
        Ok(self.context.quotes(own).await?)
    }

    fn has_program_limit(&self, token: TokenId, spec: &TaskSpec) -> bool {
        matches!(spec.program, Program::Wasm(_))
            && self.context.services.tokens.job_rights(token).is_none()
    }

    /// Refuses a task that exceeds its token's spending limit or number of programs.
    fn check_token(&self, token: TokenId, spec: &TaskSpec) -> Result<(), TaskError> {
        self.context
            .services
            .tokens
            .check_room(token, advance(&self.context.services, spec))?;
        if self.has_program_limit(token, spec)
            && self.context.backlog.programs_of(token) >= PROGRAMS_MAX
        {
            return Err(TaskError::Unavailable(format!(
                "this token has {PROGRAMS_MAX} unfinished programs, which is the limit; wait for \
                 one"
            )));
        }
        Ok(())
    }

    /// Refuses a token's task at once if another node must be paid and the node's account cannot do
    /// that.
    fn check_balance(&self, submission: &Submission) -> Result<(), TaskError> {
        let services = &self.context.services;
        let payer = submission.payer;
        let cost = submission.max_cost;

        let is_own = |agents: &AgentQuery| {
            agents.owner.is_none_or(|owner| owner == payer)
                && services
                    .attached
                    .callable_rows()
                    .iter()
                    .any(|row| agents.matches(row.name, row.skill))
        };

        let balance = services
            .ledger
            .reader()
            .read(|state| query::account(state, &payer))?
            .unwrap_or_default()
            .balance;
        if balance >= cost || submission.agents.as_ref().is_some_and(is_own) {
            return Ok(());
        }
        Err(TaskError::Funds(format!(
            "this may cost {cost}, but the node's account {payer} holds only {balance}; \
             {HOW_TO_GET_FUNDS}"
        )))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Hash, Task>> {
        self.tasks.lock()
    }
}
