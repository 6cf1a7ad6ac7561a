//! An async semaphore for cores, memory and GPUs, whose waiters are ordered by the [`Queue`].

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use mesh30k_tasks_core::queue::{Claim, Demand, Queue, Ticket};
use mesh30k_types::native::Capacity;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use crate::error::SandboxError;

/// A machine's resources, and the runs that hold them or wait for them.
pub struct Pool {
    state: Mutex<State>,
    offer_changed: Notify,
    created: Instant,
}

struct State {
    queue: Queue,
    /// The channel that tells each queued run to start. It closes if the run is evicted.
    waiters: BTreeMap<Ticket, oneshot::Sender<()>>,
}

/// The resources of one run. Dropping it passes them to the next runs.
pub struct Grant {
    pool: Arc<Pool>,
    ticket: Ticket,
}

impl Pool {
    pub(crate) fn new(machine: Capacity, offered: Capacity, waiting_max: usize) -> Arc<Self> {
        let state = State { queue: Queue::new(machine, offered, waiting_max), waiters: BTreeMap::new() };
        Arc::new(Self { state: Mutex::new(state), offer_changed: Notify::new(), created: Instant::now() })
    }

    /// Returns the current load.
    #[must_use]
    pub fn demand(&self) -> Demand {
        self.state().queue.demand()
    }

    /// Returns what all foreign runs, or all runs, may hold together now.
    #[must_use]
    pub fn capacity(&self, is_foreign: bool) -> Capacity {
        self.state().queue.capacity(is_foreign)
    }

    /// Changes the number of cores for foreign runs.
    pub(crate) fn offer(&self, cpus: u32) {
        if self.capacity(true).cpus != cpus {
            self.change(|state, _| state.queue.offer(cpus));
            self.offer_changed.notify_waiters();
        }
    }

    /// Waits for resources. The caller must check that the claim can ever fit.
    ///
    /// # Errors
    /// Returns [`SandboxError::Busy`] if the queue is full, or if another run evicts this one.
    pub async fn acquire(self: &Arc<Self>, claim: Claim) -> Result<Grant, SandboxError> {
        let (sender, admitted) = oneshot::channel();
        let ticket = self.change(|state, now_ms| {
            let ticket = state.queue.enter(claim, now_ms);
            state.waiters.insert(ticket, sender);
            ticket
        });
        // The grant exists before the wait, so that a cancelled run leaves the queue.
        let grant = Grant { pool: Arc::clone(self), ticket };
        admitted.await.map_err(|_| self.busy())?;
        Ok(grant)
    }

    /// Changes the state, starts the queued runs that fit, and evicts those that the queue has no room for.
    fn change<T>(&self, change: impl FnOnce(&mut State, u64) -> T) -> T {
        let mut state = self.state();
        let now_ms = u64::try_from(self.created.elapsed().as_millis()).unwrap_or(u64::MAX);
        let result = change(&mut state, now_ms);
        while let Some(ticket) = state.queue.admit(now_ms) {
            if let Some(waiter) = state.waiters.remove(&ticket) {
                // If the receiver is gone, its grant is about to be dropped.
                let _ = waiter.send(());
            }
        }
        while let Some(ticket) = state.queue.evict(now_ms) {
            state.waiters.remove(&ticket);
        }
        result
    }

    fn busy(&self) -> SandboxError {
        let Demand { running, waiting, .. } = self.demand();
        SandboxError::Busy(format!(
            "the host is busy: {running} jobs are running and {waiting} are queued; try again later"
        ))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Grant {
    /// Gives up the cores until [`Self::resume`], but keeps the memory and the GPUs.
    pub(crate) fn park(&self) {
        self.pool.change(|state, now_ms| state.queue.park(self.ticket, now_ms));
    }

    /// Gives up the cores if foreign runs hold more than are offered. Returns whether it did.
    pub(crate) fn park_if_surplus(&self) -> bool {
        self.pool.change(|state, now_ms| state.queue.park_if_surplus(self.ticket, now_ms))
    }

    /// Waits until the owner has taken this run's cores back. The caller suspends the run until [`Self::resume`] returns.
    pub async fn preempted(&self) {
        loop {
            let changed = self.pool.offer_changed.notified();
            if self.park_if_surplus() {
                return;
            }
            changed.await;
        }
    }

    /// Waits until a run that gave up its cores has them again. It goes ahead of new runs.
    pub async fn resume(&self) {
        let (sender, admitted) = oneshot::channel();
        self.pool.change(|state, now_ms| {
            state.queue.resume(self.ticket, now_ms);
            state.waiters.insert(self.ticket, sender);
        });
        // The channel cannot close, because a run that has started is never evicted.
        let _ = admitted.await;
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        self.pool.change(|state, now_ms| {
            state.queue.leave(self.ticket, now_ms);
            state.waiters.remove(&self.ticket);
        });
    }
}
