//! The table of the jobs on this machine, through which its owner lists, stops and drains them.
//!
//! Every run and every model call enters the table before it may start. One lock covers the table
//! and the drain flag, so a drain either finds a job or the job finds the drain.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mesh30k_api::jobs::{JobKind, JobRow, JobState, StoppedJobs};
use mesh30k_ledger::types::{AccountId, SpanMs, TimeMs, visible};
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::private_file::{self, FileError};
use mesh30k_sandbox::StartGate;
use mesh30k_tasks_core::order::{RunId, Work};
use mesh30k_tasks_core::schedule::preemption::{BAN_MS, Bans};
use mesh30k_tasks_core::users::person::Person;
use mesh30k_tasks_wire::RunKey;
use mesh30k_types::failure::Failure;
use mesh30k_types::native::Capacity;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{oneshot, watch};

use super::{Access, Executor, RunOptions};

const DRAINING_FILE: &str = "draining.json";
/// Maximum length of a listed command, in characters.
const PROGRAM_CHARS_MAX: usize = 64;

/// A job that wants to run on this machine.
pub struct NewJob {
    pub person: Person,
    /// The access for which the person needs a right. `None` for the memory of one of the owner's
    /// models.
    pub access: Option<Access>,
    pub kind: JobKind,
    pub program: String,
    /// `None` for a model call.
    pub run: Option<RunId>,
    pub needs: Capacity,
    pub gate: StartGate,
    /// True if an agent's job may be waiting for this one.
    pub may_be_nested: bool,
    /// True if the job can continue elsewhere, so that a drain stops it instead of waiting for it.
    pub has_checkpoints: bool,
}

/// The jobs that run or wait on this machine, own and foreign.
pub struct JobTable {
    state: Mutex<State>,
    /// The path of the file that stores whether the node is draining. Its lock serialises the
    /// changes.
    file: Mutex<PathBuf>,
}

#[derive(Default)]
struct State {
    is_draining: bool,
    last_id: u64,
    entries: BTreeMap<u64, Entry>,
    bans: Bans,
}

struct Entry {
    job: NewJob,
    entered: TimeMs,
    entered_while_draining: bool,
    interrupt: Option<oneshot::Sender<Failure>>,
    /// Ends the job at once. Unlike an interruption, this gives no grace period, and cuts short one
    /// that has begun.
    kill: watch::Sender<Option<Failure>>,
}

/// Keeps a job in the table until it is dropped.
pub struct ListedJob {
    id: u64,
    table: Arc<JobTable>,
    interruption: oneshot::Receiver<Failure>,
    kill: watch::Receiver<Option<Failure>>,
}

impl JobTable {
    /// Creates an empty table, which is draining if it was before the restart.
    pub(crate) fn open(dir: &Path) -> Result<Arc<Self>, FileError> {
        let file = dir.join(DRAINING_FILE);
        let state = State {
            is_draining: private_file::load(&file)?,
            ..State::default()
        };
        if state.is_draining {
            tracing::warn!("the node is draining, and takes no jobs until `mesh30k node resume`");
        }
        Ok(Arc::new(Self {
            state: Mutex::new(state),
            file: Mutex::new(file),
        }))
    }

    /// Fails if the owner does not want a run to start here.
    pub(crate) fn check(&self, key: RunKey, is_nested: bool) -> Result<(), Failure> {
        self.state().check(Some(key), is_nested)
    }

    /// Adds a job.
    ///
    /// # Errors
    /// Fails while the node is draining, or if the owner has stopped this run before.
    pub fn enter(self: &Arc<Self>, job: NewJob) -> Result<ListedJob, Failure> {
        let mut state = self.state();
        state.check(job.run.map(|run| (job.person.node, run)), job.may_be_nested)?;

        state.last_id += 1;
        let id = state.last_id;
        let (interrupt, interruption) = oneshot::channel();
        let (kill, killed) = watch::channel(None);
        let entered_while_draining = state.is_draining;
        let entry = Entry {
            job,
            entered: monotonic(),
            entered_while_draining,
            interrupt: Some(interrupt),
            kill,
        };
        state.entries.insert(id, entry);

        Ok(ListedJob {
            id,
            table: Arc::clone(self),
            interruption,
            kill: killed,
        })
    }

    /// Interrupts jobs, and bans their parts from this machine for a while.
    pub(crate) fn stop(&self, ids: &[u64]) -> StoppedJobs {
        let State { entries, bans, .. } = &mut *self.state();
        let now = monotonic();
        let mut answer = StoppedJobs::default();
        for id in ids {
            let Some(entry) = entries.get_mut(id) else {
                answer.unknown.push(*id);
                continue;
            };
            answer.stopped.push(entry.row(*id, now));
            match entry.job.run {
                Some(run) => {
                    bans.insert(entry.job.person.node, run, now);
                    entry.interrupt(banned());
                }
                None => entry.interrupt(Failure::preempted("the machine's owner stopped the call")),
            }
        }
        answer
    }

    /// Returns each job that needs a right, with its id.
    pub(super) fn accesses(&self) -> Vec<(u64, Person, Access)> {
        self.state()
            .entries
            .iter()
            .filter_map(|(id, entry)| Some((*id, entry.job.person, entry.job.access.clone()?)))
            .collect()
    }

    /// Kills a job, and returns its row unless it had already ended. The job is removed from the
    /// table now, because a model call would otherwise stay until its requester closes it.
    pub(super) fn kill(&self, id: u64, reason: Failure) -> Option<JobRow> {
        let entry = self.state().entries.remove(&id)?;
        entry.kill.send_replace(Some(reason));
        Some(entry.row(id, monotonic()))
    }

    /// Starts or ends a drain. Starting one interrupts the jobs that can move without losing work.
    /// Ending one also lifts all bans. Blocks.
    pub(crate) fn set_draining(&self, is_draining: bool) -> Result<(), FileError> {
        let file = self.file.lock();
        private_file::save(&file, &is_draining)?;
        let mut state = self.state();
        state.is_draining = is_draining;
        if is_draining {
            state.hand_back();
        } else {
            state.bans = Bans::default();
        }
        Ok(())
    }

    pub(super) fn is_draining(&self) -> bool {
        self.state().is_draining
    }

    /// Starts a drain that a restart ends.
    pub(crate) fn drain_until_restart(&self) {
        let mut state = self.state();
        state.is_draining = true;
        state.hand_back();
    }

    pub(crate) fn has_jobs_with_checkpoints(&self) -> bool {
        self.state()
            .entries
            .values()
            .any(|entry| entry.job.has_checkpoints)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    fn check(&self, key: Option<RunKey>, may_be_nested: bool) -> Result<(), Failure> {
        if self.is_draining && !(may_be_nested && self.admits_nested()) {
            return Err(draining());
        }
        if key.is_some_and(|(requester, run)| self.bans.contains(requester, run, monotonic())) {
            return Err(banned());
        }
        Ok(())
    }

    /// Returns whether a drain still admits nested calls, without which an agent's job cannot
    /// finish. Only agents' jobs from before the drain count, so that the drain ends.
    fn admits_nested(&self) -> bool {
        let mut earlier = self
            .entries
            .values()
            .filter(|entry| !entry.entered_while_draining);
        earlier.any(|entry| entry.job.kind == JobKind::Agent && entry.job.gate.has_started())
    }

    /// Interrupts the jobs that have not started or have checkpoints, so that they run elsewhere.
    fn hand_back(&mut self) {
        let admits_nested = self.admits_nested();
        for entry in self.entries.values_mut() {
            let is_needed = admits_nested && entry.job.may_be_nested;
            if !is_needed && (entry.job.gate.withdraw() || entry.job.has_checkpoints) {
                entry.interrupt(draining());
            }
        }
    }
}

impl Entry {
    fn interrupt(&mut self, reason: Failure) {
        if let Some(interrupt) = self.interrupt.take() {
            // The receiver lives as long as the entry.
            let _ = interrupt.send(reason);
        }
    }

    fn row(&self, id: u64, now: TimeMs) -> JobRow {
        let job = &self.job;
        let state = match job.gate.has_started() {
            false => JobState::Queued,
            true if job.gate.is_paused() => JobState::Paused,
            true => JobState::Running,
        };
        JobRow {
            id,
            person: job.person,
            kind: job.kind,
            state,
            program: job.program.clone(),
            task: job.run.map(|run| run.task),
            needs: job.needs,
            age_ms: now.since_ms(self.entered),
        }
    }
}

impl ListedJob {
    /// Returns whether the owner has stopped the job, or is draining the node.
    pub(super) fn is_recalled(&self) -> bool {
        let state = self.table.state();
        state.is_draining
            || state
                .entries
                .get(&self.id)
                .is_none_or(|entry| entry.interrupt.is_none())
    }

    /// Returns once the owner stops the job or a drain hands it back. Do not call it again after
    /// that.
    pub(super) async fn interrupted(&mut self) -> Failure {
        match (&mut self.interruption).await {
            Ok(reason) => reason,
            Err(_) => std::future::pending().await,
        }
    }

    /// Returns once the job's right is withdrawn.
    pub(super) fn killed(&self) -> impl Future<Output = Failure> + use<> {
        let mut kill = self.kill.clone();
        async move {
            let reason = kill
                .wait_for(Option::is_some)
                .await
                .ok()
                .and_then(|reason| reason.clone());
            match reason {
                Some(reason) => reason,
                None => std::future::pending().await,
            }
        }
    }

    /// Drives `run`, unless the job's right is withdrawn, the owner stops the job, or a drain hands
    /// it back. Do not call it again after an error.
    ///
    /// # Errors
    /// Returns the error of `run`, or the reason for the interruption.
    pub async fn unless_interrupted<T>(
        &mut self,
        run: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let killed = self.killed();
        tokio::select! {
            biased;
            reason = killed => Err(reason),
            reason = self.interrupted() => Err(reason),
            finished = run => finished,
        }
    }
}

impl Drop for ListedJob {
    fn drop(&mut self) {
        self.table.state().entries.remove(&self.id);
    }
}

impl Executor {
    /// Returns the jobs on this machine, oldest first.
    pub(crate) fn jobs(&self) -> Vec<JobRow> {
        let now = monotonic();
        self.job_table
            .state()
            .entries
            .iter()
            .map(|(id, entry)| entry.row(*id, now))
            .collect()
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.job_table.is_draining()
    }

    /// Fails while the node is draining.
    pub(crate) fn check_not_draining(&self) -> Result<(), Failure> {
        self.job_table.state().check(None, false)
    }

    /// Enters a run for which `payer` pays into the table. Fails like [`Self::check_right`] and
    /// [`JobTable::check`].
    pub(crate) fn list_run(
        &self,
        (node, id): RunKey,
        work: &Work,
        options: &RunOptions,
        payer: AccountId,
    ) -> Result<ListedJob, Failure> {
        let person = Person {
            node,
            token: options.origin.token,
        };
        let access = Access::of(work, payer, options.chain.caller);
        self.check_right(person, &access)?;

        let (kind, program, needs) = match work {
            Work::Native(job) => {
                let command = job.args.first().map_or("", String::as_str);
                (
                    JobKind::Native,
                    printable(command),
                    self.needs(&job.resources, options.origin.is_foreign)?,
                )
            }
            Work::Job(job) => {
                let memory_bytes = job
                    .limits
                    .memory_bytes
                    .saturating_add(job.limits.output_bytes);
                (
                    JobKind::Wasi,
                    job.module.hash.short(),
                    Capacity {
                        cpus: 1,
                        memory_bytes,
                        gpus: 0,
                    },
                )
            }
            Work::Call(call) => (JobKind::Agent, call.name.to_string(), Capacity::default()),
        };
        self.job_table.enter(NewJob {
            person,
            access: Some(access),
            kind,
            program,
            run: Some(id),
            needs,
            gate: options.gate.clone(),
            may_be_nested: options.chain.is_nested(),
            has_checkpoints: work.checkpoint_policy().is_some(),
        })
    }
}

fn draining() -> Failure {
    Failure::draining("the host is draining, until its owner runs `mesh30k node resume`")
}

fn banned() -> Failure {
    Failure::preempted(format!(
        "the machine's owner stopped the job, which may return there after {}",
        SpanMs(BAN_MS)
    ))
}

fn printable(command: &str) -> String {
    visible(command).chars().take(PROGRAM_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::NodeId;

    use super::*;

    fn call(gate: &StartGate, may_be_nested: bool) -> NewJob {
        NewJob {
            person: NodeId(1).into(),
            access: None,
            kind: JobKind::Agent,
            program: String::new(),
            run: None,
            needs: Capacity::default(),
            gate: gate.clone(),
            may_be_nested,
            has_checkpoints: false,
        }
    }

    #[test]
    fn drain_keeps_only_started_jobs_and_their_nested_calls() {
        let dir = tempfile::tempdir().unwrap();
        let table = JobTable::open(dir.path()).unwrap();
        let started = StartGate::default();
        started.start().unwrap();
        let mut running = table.enter(call(&started, false)).unwrap();
        let mut queued = table.enter(call(&StartGate::default(), false)).unwrap();
        table.set_draining(true).unwrap();
        assert_eq!(queued.interruption.try_recv(), Ok(draining()));
        assert!(running.interruption.try_recv().is_err());
        assert!(table.enter(call(&started, false)).is_err());
        let _nested = table.enter(call(&started, true)).unwrap();
        drop(running);
        assert!(table.enter(call(&started, true)).is_err());
        assert!(JobTable::open(dir.path()).unwrap().state().is_draining);
    }

    #[test]
    fn command_from_a_peer_is_short_and_escaped() {
        assert_eq!(printable("a\n\x1b[2J\u{202e}"), r"a\u000a\u001b[2J\u202e");
        assert_eq!(printable(&"a".repeat(1_000)).len(), PROGRAM_CHARS_MAX);
    }
}
