//! All tasks of this node: accepts new ones, resumes stored ones, and forgets old ones.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::ops::RangeInclusive;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use mesh30k_api::tasks::{QuotesAnswer, RetryRequest};
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::HOW_TO_GET_FUNDS;
use mesh30k_ledger::types::{Hash, Skill, Uftns};
use mesh30k_runtime::private_file::FileError;
use mesh30k_tasks_core::record::Submission;
use mesh30k_tasks_core::spec::{AgentQuery, MAX_COST_DEFAULT, Program, TaskSpec};
use mesh30k_tasks_core::status::TaskStatus;
use mesh30k_types::failure::Failure;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::context::Context;
use super::damaged_task::DamagedTask;
use super::error::TaskError;
use super::free_work::FreeWork;
use super::journal::EXTENSION;
use super::memory::Memory;
use super::new_task::NewTask;
use super::resume::resume;
use super::stored_task::StoredTask;
use super::submission::{AgentSearch, find_agents, lease_inputs, prepare, store_inputs};
use super::task::Task;
use crate::attached::TokenId;
use crate::executor::Executor;
use crate::services::{Services, blocking, now};
use crate::verifier::Verifier;
use crate::wire::HostOffer;

/// Maximum number of tasks that are running or not yet settled.
const UNSETTLED_MAX: usize = 256;
/// Maximum number of one token's unfinished programs. They are free on this node, so no spending limit bounds them.
const PROGRAMS_MAX: usize = 32;
/// The node remembers at most this many tasks, with at most this many parts in total. The oldest are forgotten first.
const TASKS_MAX: usize = 1_000;
const PARTS_MAX: usize = 120_000;
/// Tasks that are unsettled or unread are kept beyond that number of parts, up to this one.
const KEPT_PARTS_MAX: usize = 1_000_000;
/// Outputs that no client has read are protected from eviction for this long after their task has ended.
const UNREAD_MS: u64 = 7 * 24 * 3_600 * 1_000;

/// The tasks of this node.
pub(crate) struct Tasks {
    context: Arc<Context>,
    dir: PathBuf,
    tasks: Mutex<BTreeMap<Hash, Task>>,
    damaged: BTreeMap<Hash, DamagedTask>,
    /// Submissions whose ids start with the same byte take turns, so that a repeated submission is charged only once.
    turns: [tokio::sync::Mutex<()>; 256],
    /// Held from counting a token's programs until its new one is listed, so that no two get the last free place.
    program_admission: tokio::sync::Mutex<()>,
    /// One permit is held for each submission that is admitted but not listed yet.
    starting: Semaphore,
}

impl Tasks {
    /// Loads the journals in `dir`, and resumes the tasks that are not settled.
    pub(crate) fn open(
        services: Arc<Services>,
        executor: Arc<Executor>,
        verifier: Arc<Verifier>,
        dir: &Path,
    ) -> Result<Self, FileError> {
        let entries = DirBuilder::new().recursive(true).mode(0o700).create(dir).and_then(|()| fs::read_dir(dir));
        let paths = entries.map_err(|error| FileError::unwritten(dir, error))?.flatten().map(|entry| entry.path());
        let memory = Memory::open(dir)?;
        let free_work = FreeWork::start(Arc::clone(&services), dir);
        let context = Arc::new(Context {
            services,
            executor,
            verifier,
            memory,
            recent_failures: Mutex::default(),
            permits: Mutex::default(),
            free_work,
        });
        let mut tasks = BTreeMap::new();
        let mut damaged = BTreeMap::new();
        for path in paths.filter(|path| path.extension().is_some_and(|extension| extension == EXTENSION)) {
            match StoredTask::read(path.clone()) {
                Ok(stored) => {
                    let task = Task::new(&context, stored);
                    tasks.insert(task.0.task.id(), resume(task));
                }
                Err(error) => {
                    tracing::error!(%error, "cannot resume a task");
                    let task = DamagedTask::new(&path, &error, context.services.account(), now());
                    damaged.extend(task.map(|task| (task.status.id, task)));
                }
            }
        }
        Ok(Self {
            context,
            dir: dir.to_owned(),
            tasks: Mutex::new(tasks),
            damaged,
            turns: std::array::from_fn(|_| Default::default()),
            program_admission: tokio::sync::Mutex::default(),
            starting: Semaphore::new(UNSETTLED_MAX),
        })
    }

    pub(crate) async fn submit(&self, new: NewTask) -> Result<Task, TaskError> {
        let spec = &new.spec;
        spec.check().map_err(|error| TaskError::Invalid(error.to_string()))?;
        let _turn = self.turns[usize::from(spec.id.0[0])].lock().await;
        if let Some(damaged) = self.damaged.get(&spec.id) {
            return Err(damaged.refusal());
        }
        let existing = self.lock().get(&spec.id).cloned();
        if let Some(task) = existing {
            let taken = || TaskError::Conflict(format!("task id {} is already in use; choose a random id", spec.id));
            return if task.token() == new.token { Ok(task) } else { Err(taken()) };
        }
        if new.token.is_some() && matches!(spec.program, Program::Native(_)) {
            return Err(TaskError::Invalid(
                "a spending token cannot run native jobs; use the owner's token".to_owned(),
            ));
        }
        let _starting = self.reserve_place(spec.id)?;
        self.make_room(spec.parts.len())?;
        let fallback = new.has_free_fallback.then(|| new.clone().free_on(self.context.services.me()));
        match (self.start(new).await, fallback) {
            (Err(TaskError::Token(_) | TaskError::Funds(_)), Some(free)) => self.start(free).await,
            (started, _) => started,
        }
    }

    pub(crate) async fn retry(&self, task: &Task, request: RetryRequest) -> Result<TaskStatus, TaskError> {
        let _starting = self.reserve_place(task.0.task.id())?;
        task.retry(request).await
    }

    /// Stores a task with an unused id, charges its token, and starts it.
    async fn start(&self, NewTask { spec, token, inline_inputs, .. }: NewTask) -> Result<Task, TaskError> {
        // This check comes first, so that a token that cannot pay cannot fill the blob store either.
        if let Some(token) = token {
            self.check_token(token, &spec)?;
        }
        let _stored_inputs = store_inputs(&self.context, inline_inputs).await?;
        let inputs = lease_inputs(&self.context, &spec).await?;
        let mut submission = prepare(&self.context, spec, token.is_none()).await?;
        if let Some(token) = token {
            self.check_balance(&submission)?;
            submission.token = Some((token, self.token_charge(&submission.spec)));
        }
        // Other submissions may have been admitted since the first check.
        let _admission = match (token, &submission.spec.program) {
            (Some(token), Program::Wasm(_)) => {
                let admission = self.program_admission.lock().await;
                self.check_token(token, &submission.spec)?;
                Some(admission)
            }
            _ => None,
        };
        let dir = self.dir.clone();
        let tokens = self.context.services.tokens.clone();
        let charge = submission.token;
        let stored = blocking(move || {
            charge.map_or(Ok(()), |(token, amount)| tokens.charge(token, amount))?;
            match StoredTask::create(&dir, submission) {
                Ok(stored) => Ok(stored),
                Err(error) => {
                    charge.map_or(Ok(()), |(token, amount)| tokens.refund(token, amount))?;
                    Err(TaskError::Unavailable(format!("cannot store the task: {error}")))
                }
            }
        });
        let task = Task::new(&self.context, stored.await?);
        self.lock().insert(task.0.task.id(), task.clone());
        task.start(inputs);
        Ok(task)
    }

    pub(crate) const fn context(&self) -> &Arc<Context> {
        &self.context
    }

    /// Returns all tasks, newest first.
    pub(crate) fn list(&self) -> Vec<Task> {
        let mut tasks: Vec<_> = self.lock().values().cloned().collect();
        tasks.sort_by_key(|task| std::cmp::Reverse(task.0.task.submission.at));
        tasks
    }

    pub(crate) fn within(&self, ids: &RangeInclusive<Hash>) -> Vec<Task> {
        self.lock().range(ids.clone()).map(|(_, task)| task.clone()).collect()
    }

    pub(crate) fn damaged_within(&self, ids: &RangeInclusive<Hash>) -> Vec<DamagedTask> {
        self.damaged.range(ids.clone()).map(|(_, task)| task.clone()).collect()
    }

    pub(crate) async fn agent_price(&self, query: AgentQuery) -> Result<(Skill, Uftns), TaskError> {
        let (agents, median) = find_agents(&self.context, query, AgentSearch::default()).await?;
        Ok((agents.skill.unwrap_or_default(), median))
    }

    pub(crate) async fn quotes(&self, own: &Result<HostOffer, Failure>) -> Result<QuotesAnswer, TaskError> {
        Ok(self.context.quotes(own).await?)
    }

    /// Returns what a spending token is charged in advance. Work on this node costs no fees.
    fn token_charge(&self, spec: &TaskSpec) -> Uftns {
        let services = &self.context.services;
        let max_cost = spec.options.max_cost_uftns.unwrap_or(MAX_COST_DEFAULT);
        if spec.options.hosts == [services.me()] { max_cost } else { services.token_charge(max_cost) }
    }

    /// Refuses a task that exceeds its token's spending limit or number of programs.
    fn check_token(&self, token: TokenId, spec: &TaskSpec) -> Result<(), TaskError> {
        self.context.services.tokens.check_room(token, self.token_charge(spec))?;
        let is_open = |task: &&Task| task.token() == Some(token) && task.is_sandboxed() && !task.status().is_settled;
        if matches!(spec.program, Program::Wasm(_)) && self.list().iter().filter(is_open).count() >= PROGRAMS_MAX {
            return Err(TaskError::Unavailable(format!(
                "this token has {PROGRAMS_MAX} unfinished programs, which is the limit; wait for one"
            )));
        }
        Ok(())
    }

    /// Refuses a token's task at once if another node must be paid and the node's account cannot do that.
    fn check_balance(&self, submission: &Submission) -> Result<(), TaskError> {
        let services = &self.context.services;
        let payer = submission.payer;
        let cost = submission.max_cost;
        let is_own = |agents: &AgentQuery| {
            agents.owner.is_none_or(|owner| owner == payer)
                && services.attached.rows().iter().any(|row| agents.matches(row.name, row.skill))
        };
        let balance = services.ledger.read(|state| query::account(state, &payer))?.unwrap_or_default().balance;
        if balance >= cost || submission.agents.as_ref().is_some_and(is_own) {
            return Ok(());
        }
        Err(TaskError::Funds(format!(
            "this may cost {cost}, but the node's account {payer} holds only {balance}; {HOW_TO_GET_FUNDS}"
        )))
    }

    /// Reserves a place among the unsettled tasks for the task `id`, until the permit is dropped.
    fn reserve_place(&self, id: Hash) -> Result<SemaphorePermit<'_>, TaskError> {
        let permit = self.starting.try_acquire().map_err(|_| TaskError::Full(UNSETTLED_MAX))?;
        // A task is listed as unsettled before it returns its permit, so counting the permits first misses none.
        let starting = UNSETTLED_MAX - self.starting.available_permits();
        let others = self.list().into_iter().filter(|task| task.0.task.id() != id);
        let unsettled = others.filter(|task| !task.0.task.record().is_settled()).count();
        if starting + unsettled <= UNSETTLED_MAX { Ok(permit) } else { Err(TaskError::Full(UNSETTLED_MAX)) }
    }

    /// Forgets the oldest settled tasks, and fails if the others have too many parts.
    fn make_room(&self, new_parts: usize) -> Result<(), TaskError> {
        let mut parts = new_parts;
        for (newer, task) in self.list().into_iter().enumerate() {
            let stored = &task.0.task;
            let (is_settled, ended) = {
                let record = stored.record();
                (record.is_settled(), record.ended())
            };
            let is_expired = ended.is_some_and(|ended| now().since_ms(ended) > UNREAD_MS);
            let is_unread = !is_expired && stored.record().has_unread_outputs();
            let size = stored.submission.spec.parts.len();
            if is_settled && (newer + 1 >= TASKS_MAX || parts + size > PARTS_MAX && !is_unread) {
                self.lock().remove(&stored.id());
                stored.journal.remove();
                continue;
            }
            if is_settled && is_expired {
                stored.outputs().clear();
            }
            parts += size;
        }
        if parts > KEPT_PARTS_MAX {
            return Err(TaskError::Unavailable(format!(
                "running and unread tasks would have {parts} parts, but the limit is {KEPT_PARTS_MAX}; wait for a \
                 task, or read one with `mesh30k task result`"
            )));
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Hash, Task>> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
