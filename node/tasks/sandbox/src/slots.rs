//! An async semaphore whose waiters are ordered by the priority [`Queue`].

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use mesh30k_ledger::features::priority::SchedulingPriority;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::error::SandboxError;
use crate::queue::{Entered, Queue, Ticket};

/// A pool of execution slots and memory, and the runs that wait for them.
pub(crate) struct Slots {
    state: Mutex<State>,
    memory_bytes: u64,
    created: Instant,
}

struct State {
    queue: Queue,
    /// The channel on which each queued run receives its slot. The channel closes if the run is evicted.
    waiters: BTreeMap<Ticket, oneshot::Sender<(Slot, Memory)>>,
}

impl Slots {
    pub(crate) fn new(parallel: usize, waiting_max: usize, memory_bytes: u64) -> Arc<Self> {
        let state = State { queue: Queue::new(parallel, waiting_max, memory_bytes), waiters: BTreeMap::new() };
        Arc::new(Self { state: Mutex::new(state), memory_bytes, created: Instant::now() })
    }

    /// Returns the numbers of running and queued runs.
    pub(crate) fn counts(&self) -> (usize, usize) {
        self.state().queue.counts()
    }

    pub(crate) fn parallel(&self) -> usize {
        self.state().queue.parallel()
    }

    /// Changes the number of slots. Runs that hold a slot keep it.
    pub(crate) fn set_parallel(self: &Arc<Self>, parallel: usize) {
        self.change(|state| state.queue.set_parallel(parallel));
    }

    /// Waits for a slot and for memory. A run that wants more memory than the pool has gets all of it.
    ///
    /// Fails if the queue is full, or if a run with higher priority evicts this one.
    pub(crate) async fn acquire(
        self: &Arc<Self>,
        priority: SchedulingPriority,
        memory_bytes: u64,
    ) -> Result<(Slot, Memory), SandboxError> {
        let bytes = memory_bytes.min(self.memory_bytes);
        self.wait(bytes, |queue, now_ms| queue.enter(now_ms, priority, bytes)).await
    }

    /// Waits for a slot for a run that gave up its own. It goes ahead of all new runs, even if the queue is full.
    pub(crate) async fn resume(self: &Arc<Self>) -> Result<Slot, SandboxError> {
        self.wait(0, Queue::resume).await.map(|(slot, _)| slot)
    }

    async fn wait(
        self: &Arc<Self>,
        memory_bytes: u64,
        enter: impl FnOnce(&mut Queue, u64) -> Entered + Send,
    ) -> Result<(Slot, Memory), SandboxError> {
        let (sender, receiver) = oneshot::channel();
        let entered = self.change(|state| {
            let entered = enter(&mut state.queue, self.now_ms());
            if let Entered::Waits { ticket, displaced } = entered {
                if let Some(displaced) = displaced {
                    state.waiters.remove(&displaced);
                }
                state.waiters.insert(ticket, sender);
            }
            entered
        });
        let _entry = match entered {
            Entered::Runs => return Ok(self.grant(memory_bytes)),
            Entered::Full => return Err(busy(self.counts())),
            Entered::Waits { ticket, .. } => QueueEntry { ticket, slots: self },
        };
        receiver.await.map_err(|_| busy(self.counts()))
    }

    /// Changes the state, and then starts the queued runs that fit.
    fn change<T>(self: &Arc<Self>, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state();
        let mut admitted = Vec::new();
        let result = change(&mut state);
        while let Some((ticket, memory_bytes)) = state.queue.admit(self.now_ms()) {
            admitted.push((state.waiters.remove(&ticket), memory_bytes));
        }
        drop(state);
        for (sender, memory_bytes) in admitted {
            // If the receiver is gone, the grant is dropped here and passes to the next run.
            let grant = self.grant(memory_bytes);
            drop(sender.map(|sender| sender.send(grant)));
        }
        result
    }

    fn grant(self: &Arc<Self>, bytes: u64) -> (Slot, Memory) {
        (Slot(Arc::clone(self)), Memory { slots: Arc::clone(self), bytes })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.created.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

fn busy((running, waiting): (usize, usize)) -> SandboxError {
    SandboxError::Busy(format!(
        "the host is busy: {running} jobs are running and {waiting} are queued; try again later"
    ))
}

/// Removes a run from the queue when dropped.
struct QueueEntry<'a> {
    ticket: Ticket,
    slots: &'a Arc<Slots>,
}

impl Drop for QueueEntry<'_> {
    fn drop(&mut self) {
        self.slots.change(|state| {
            state.queue.withdraw(self.ticket);
            state.waiters.remove(&self.ticket);
        });
    }
}

/// One execution slot. Dropping it passes the slot to the next queued run.
pub(crate) struct Slot(Arc<Slots>);

impl Slot {
    /// Returns whether more runs hold a slot than the pool now has slots.
    pub(crate) fn is_surplus(&self) -> bool {
        let state = self.0.state();
        state.queue.counts().0 > state.queue.parallel()
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.change(|state| state.queue.release(1, 0));
    }
}

/// The memory that a run has reserved. It keeps this while it is paused.
pub(crate) struct Memory {
    slots: Arc<Slots>,
    bytes: u64,
}

impl Drop for Memory {
    fn drop(&mut self) {
        self.slots.change(|state| state.queue.release(0, self.bytes));
    }
}
