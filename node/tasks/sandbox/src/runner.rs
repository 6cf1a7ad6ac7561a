//! Async task runner with a concurrency limit, a bounded priority queue and load shedding. Tasks run on blocking
//! threads.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use mesh30k_ledger::features::purpose::SchedulingPriority;
use mesh30k_runtime::clock;
use mesh30k_runtime::supervise;
use tokio::sync::oneshot;
use tokio::task::{JoinError, JoinHandle};

use super::engine::{Cancel, Request, TaskEngine};
use super::queue::{Entered, Queue, Ticket};
use super::{Execution, ExecutionError, HostFunction, Limits};

/// Queue capacity per execution slot.
const WAITING_PER_RUNNING: usize = 16;

/// A task that owns its data, so that it can move to another thread.
#[derive(Debug, Clone)]
pub struct Job {
    /// The WebAssembly module, in binary format.
    pub module: Bytes,
    pub input: Bytes,
    /// Resource limits for the task.
    pub limits: Limits,
    /// Host functions that the module may import.
    pub grants: Vec<HostFunction>,
    /// Token that cancels the task.
    pub cancel: Cancel,
    /// The task's scheduling priority when the host is busy.
    pub standing: SchedulingPriority,
}

/// Runs jobs within a host's resource limits. Clones share the same execution slots and queue.
#[derive(Clone)]
pub struct Runner {
    engine: Arc<dyn TaskEngine>,
    ceiling: Limits,
    parallel: usize,
    line: Arc<Scheduler>,
}

impl Runner {
    /// Creates a runner with `parallel` execution slots (at least one). Each slot runs one job at a time. The runner
    /// rejects jobs whose limits exceed `ceiling`.
    #[must_use]
    pub fn new(engine: Arc<dyn TaskEngine>, ceiling: Limits, parallel: usize) -> Self {
        let parallel = parallel.max(1);
        let queue = Queue::new(parallel, parallel.saturating_mul(WAITING_PER_RUNNING));
        let line = Arc::new(Scheduler(Mutex::new(SchedulerState { queue, waiters: BTreeMap::new() })));
        Self { engine, ceiling, parallel, line }
    }

    /// Returns the engine, for reading its id or validating modules.
    #[must_use]
    pub fn engine(&self) -> &dyn TaskEngine {
        self.engine.as_ref()
    }

    /// Returns the maximum limits that this host allows per task.
    #[must_use]
    pub fn ceiling(&self) -> Limits {
        self.ceiling
    }

    /// Waits for an execution slot, then runs the job on a blocking thread. Dropping the future removes a queued job or
    /// cancels a running one.
    ///
    /// # Errors
    /// Returns [`ExecutionError::AboveCeiling`] immediately if the job's limits are too high. Returns
    /// [`ExecutionError::Busy`] if the queue is full or a job with higher priority evicts this one. All other errors
    /// come from the execution.
    pub async fn run(&self, job: Job) -> Result<Execution, ExecutionError> {
        job.limits.check(&self.ceiling)?;
        let turn = self.line.turn(job.standing).await.ok_or(ExecutionError::Busy {
            running: self.parallel,
            waiting: self.parallel.saturating_mul(WAITING_PER_RUNNING),
        })?;
        let (turn, mut abandoned) = (Arc::new(turn), CancelOnDrop::new(job.cancel.clone()));
        let mut result = self.start_worker(job.clone(), Arc::clone(&turn)).await;
        // A module has no side effects, so it is safe to retry after a worker panic. Retry only once; after that,
        // another host is a better choice.
        if result.as_ref().is_err_and(JoinError::is_panic) {
            result = self.start_worker(job, turn).await;
        }
        abandoned.disarm();
        result.unwrap_or_else(|error| Err(ExecutionError::Engine { reason: error.to_string() }))
    }

    fn start_worker(&self, job: Job, turn: Arc<SlotPermit>) -> JoinHandle<Result<Execution, ExecutionError>> {
        let engine = Arc::clone(&self.engine);
        supervise::spawn_blocking("task-engine", move || {
            // Hold the slot until the work ends, even if the caller has dropped its future.
            let _turn = turn;
            engine.execute(Request {
                module: &job.module,
                input: &job.input,
                limits: job.limits,
                grants: &job.grants,
                cancel: &job.cancel,
            })
        })
    }
}

/// Shared state of the running and queued jobs.
struct Scheduler(Mutex<SchedulerState>);

struct SchedulerState {
    queue: Queue,
    /// Maps each queued job's ticket to the channel on which it receives its slot. The channel is closed if the job is
    /// evicted.
    waiters: BTreeMap<Ticket, oneshot::Sender<SlotPermit>>,
}

impl Scheduler {
    fn places(&self) -> MutexGuard<'_, SchedulerState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for an execution slot. Returns `None` if the queue is full or the job is evicted.
    async fn turn(self: &Arc<Self>, standing: SchedulingPriority) -> Option<SlotPermit> {
        let (place, permit_channel) = {
            let mut places = self.places();
            let (ticket, displaced) = match places.queue.enter(now_ms(), standing) {
                Entered::Runs => return Some(SlotPermit(Arc::clone(self))),
                Entered::Full => return None,
                Entered::Waits { ticket, displaced } => (ticket, displaced),
            };
            if let Some(displaced) = displaced {
                places.waiters.remove(&displaced);
            }
            let (opens, permit_channel) = oneshot::channel();
            places.waiters.insert(ticket, opens);
            (QueueEntry { ticket, line: Arc::clone(self) }, permit_channel)
        };
        let turn = permit_channel.await.ok();
        drop(place);
        turn
    }
}

/// Guard for a queue entry. Dropping it removes the entry.
struct QueueEntry {
    ticket: Ticket,
    line: Arc<Scheduler>,
}

impl Drop for QueueEntry {
    fn drop(&mut self) {
        let mut places = self.line.places();
        places.queue.withdraw(self.ticket);
        places.waiters.remove(&self.ticket);
    }
}

/// Permit for one execution slot. Dropping it passes the slot to the next queued job.
struct SlotPermit(Arc<Scheduler>);

impl Drop for SlotPermit {
    fn drop(&mut self) {
        let next = {
            let mut places = self.0.places();
            let ticket = places.queue.leave(now_ms());
            ticket.and_then(|ticket| places.waiters.remove(&ticket))
        };
        if let Some(permit_channel) = next {
            // If the receiver is gone, the permit is dropped here and passes to the next job.
            drop(permit_channel.send(Self(Arc::clone(&self.0))));
        }
    }
}

fn now_ms() -> u64 {
    clock::monotonic_us() / 1_000
}

/// Cancels a job when its future is dropped.
struct CancelOnDrop(Option<Cancel>);

impl CancelOnDrop {
    fn new(cancel: Cancel) -> Self {
        Self(Some(cancel))
    }

    fn disarm(&mut self) {
        self.0 = None;
    }
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        if let Some(cancel) = &self.0 {
            cancel.cancel();
        }
    }
}

#[cfg(test)]
mod tests;
