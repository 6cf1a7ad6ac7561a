//! An async semaphore whose waiters are ordered by the priority [`Queue`].

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use mesh30k_ledger::features::purpose::SchedulingPriority;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::error::SandboxError;
use crate::queue::{Entered, Queue, Ticket};

/// The execution slots and the runs that wait for one.
pub(crate) struct Slots {
    state: Mutex<State>,
    created: Instant,
}

struct State {
    queue: Queue,
    /// The channel on which each queued run receives its slot. The channel closes if the run is evicted.
    waiters: BTreeMap<Ticket, oneshot::Sender<Slot>>,
}

impl Slots {
    pub(crate) fn new(parallel: usize, waiting_max: usize) -> Arc<Self> {
        let state = Mutex::new(State { queue: Queue::new(parallel, waiting_max), waiters: BTreeMap::new() });
        Arc::new(Self { state, created: Instant::now() })
    }

    /// Returns the numbers of running and queued runs.
    pub(crate) fn counts(&self) -> (usize, usize) {
        self.state().queue.counts()
    }

    /// Waits for a slot. Fails if the queue is full, or if a run with higher priority evicts this one.
    pub(crate) async fn acquire(self: &Arc<Self>, priority: SchedulingPriority) -> Result<Slot, SandboxError> {
        self.wait(|queue, now_ms| queue.enter(now_ms, priority)).await
    }

    /// Waits for a slot for a run that gave up its own. It goes ahead of all new runs, even if the queue is full.
    pub(crate) async fn resume(self: &Arc<Self>) -> Result<Slot, SandboxError> {
        self.wait(Queue::resume).await
    }

    async fn wait(
        self: &Arc<Self>,
        enter: impl FnOnce(&mut Queue, u64) -> Entered + Send,
    ) -> Result<Slot, SandboxError> {
        let (sender, receiver) = oneshot::channel();
        let _entry = {
            let mut state = self.state();
            match enter(&mut state.queue, self.now_ms()) {
                Entered::Runs => return Ok(Slot(Arc::clone(self))),
                Entered::Full => return Err(busy(state.queue.counts())),
                Entered::Waits { ticket, displaced } => {
                    if let Some(displaced) = displaced {
                        state.waiters.remove(&displaced);
                    }
                    state.waiters.insert(ticket, sender);
                    QueueEntry { ticket, slots: self }
                }
            }
        };
        receiver.await.map_err(|_| busy(self.counts()))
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
    slots: &'a Slots,
}

impl Drop for QueueEntry<'_> {
    fn drop(&mut self) {
        let mut state = self.slots.state();
        state.queue.withdraw(self.ticket);
        state.waiters.remove(&self.ticket);
    }
}

/// One execution slot. Dropping it passes the slot to the next queued run.
pub(crate) struct Slot(Arc<Slots>);

impl Drop for Slot {
    fn drop(&mut self) {
        let next = {
            let mut state = self.0.state();
            state.queue.leave(self.0.now_ms()).and_then(|ticket| state.waiters.remove(&ticket))
        };
        if let Some(sender) = next {
            // If the receiver is gone, the slot is dropped here and passes to the next run.
            drop(sender.send(Self(Arc::clone(&self.0))));
        }
    }
}
