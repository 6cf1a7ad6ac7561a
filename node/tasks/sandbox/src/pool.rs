//! An async semaphore for cores, memory and GPUs, whose waiters are ordered by the [`Queue`].

use std::collections::BTreeMap;
use std::sync::Arc;

use mesh30k_tasks_core::host::queue::{
    Claim, Demand, Displacer, GpuState, Holding, Queue, QueueLoad, Ticket, Turn,
};
use mesh30k_tasks_core::host::reservations::Place;
use mesh30k_types::connectivity::Waiters;
use mesh30k_types::native::{Capacity, GpuMemory};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::error::SandboxError;

/// A machine's resources, and the runs that hold them or wait for them.
pub struct Pool {
    state: Mutex<State>,
    /// Signals that some run may have to give up its resources.
    recalls: Notify,
    created: Instant,
}

struct State {
    queue: Queue,
    /// The channel that tells each queued run to start. It closes if the run is evicted.
    waiters: BTreeMap<Ticket, watch::Sender<bool>>,
}

/// The resources of one run. Dropping it passes them to the next runs.
pub struct Grant {
    pool: Arc<Pool>,
    ticket: Ticket,
}

/// A reservation in a pool. Dropping it leaves the queue, unless a run has taken it over.
pub struct Reserved {
    grant: Grant,
    admitted: watch::Receiver<bool>,
}

impl Pool {
    /// Creates a pool, of which foreign runs may use the part `offered`. At most `waiting_max` runs
    /// wait.
    pub fn new(machine: Capacity, offered: Capacity, waiting_max: usize) -> Arc<Self> {
        let state = State {
            queue: Queue::new(machine, offered, waiting_max),
            waiters: BTreeMap::new(),
        };
        Arc::new(Self {
            state: Mutex::new(state),
            recalls: Notify::new(),
            created: Instant::now(),
        })
    }

    /// Returns the current load.
    pub fn demand(&self) -> Demand {
        self.state().queue.demand()
    }

    /// Returns what all foreign runs, or all runs, may hold together now.
    pub fn capacity(&self, is_foreign: bool) -> Capacity {
        self.state().queue.capacity(is_foreign)
    }

    /// See [`Queue::slots_and_load`].
    pub fn slots_and_load(
        &self,
        needs: Capacity,
        gpu_share_bytes: Option<u64>,
        is_foreign: bool,
    ) -> (u32, u32) {
        self.state()
            .queue
            .slots_and_load(needs, gpu_share_bytes, is_foreign)
    }

    /// See [`Queue::displaceable_slots`].
    pub fn displaceable_slots(&self, claim: Claim) -> u32 {
        self.state().queue.displaceable_slots(claim)
    }

    /// See [`Queue::load`].
    pub fn load(&self, is_foreign: bool) -> QueueLoad {
        self.state().queue.load(is_foreign, self.now_ms())
    }

    /// See [`Queue::waiters_for`].
    pub fn waiters_for(&self, ticket: Ticket) -> Waiters {
        self.state().queue.waiters_for(ticket)
    }

    /// Returns what each person holds here.
    pub fn holdings(&self) -> Vec<Holding> {
        self.state().queue.holdings(self.now_ms())
    }

    /// Returns how often to call [`Self::set_elsewhere`], or `None` while that is of no use.
    pub fn holdings_interval_ms(&self) -> Option<u64> {
        self.state().queue.holdings_interval_ms()
    }

    /// Replaces what people hold on all other hosts.
    pub fn set_elsewhere(&self, holdings: &[Holding]) {
        self.change(|state, now_ms| state.queue.set_elsewhere(holdings, now_ms));
    }

    /// Returns the state of each GPU.
    pub fn gpus(&self) -> Vec<GpuState> {
        self.state().queue.gpus()
    }

    /// Returns how often to call [`Self::set_gpu_memory`] now.
    pub fn gpu_memory_interval_ms(&self) -> u64 {
        self.state().queue.gpu_memory_interval_ms()
    }

    /// Applies the driver's reading of each GPU.
    pub fn set_gpu_memory(&self, readings: &[Option<GpuMemory>]) {
        self.change(|state, now_ms| state.queue.set_gpu_memory(readings, now_ms));
    }

    /// Starts the runs that were only waiting for a timer. Call it regularly, because the queue
    /// holds room for a grant's successor for a fixed time, and no event marks its end.
    pub fn admit_due(&self) {
        self.change(|_, _| ());
    }

    /// Changes the number of cores for foreign runs.
    pub(crate) fn offer(&self, cpus: u32) {
        if self.capacity(true).cpus != cpus {
            self.change(|state, _| state.queue.offer(cpus));
            self.recalls.notify_waiters();
        }
    }

    /// Waits for resources, or takes over those of the reservation `reserved`.
    /// The caller must check that the claim can ever fit.
    ///
    /// # Errors
    /// Returns [`SandboxError::Busy`] if the queue is full, or if another run evicts this one.
    pub async fn acquire(
        self: &Arc<Self>,
        claim: Claim,
        reserved: Option<Ticket>,
    ) -> Result<Grant, SandboxError> {
        // The grant exists before the wait, so that a cancelled run leaves the queue.
        let (grant, admitted) = self.enter(|queue, now_ms| match reserved {
            Some(reserved) => queue.take_over(reserved, claim, now_ms),
            None => queue.enter(claim, now_ms),
        });
        if wait_until_admitted(admitted).await {
            Ok(grant)
        } else {
            Err(self.busy())
        }
    }

    /// Queues a reservation. The caller must check that the claim can ever fit.
    #[must_use]
    pub fn reserve(self: &Arc<Self>, claim: Claim) -> Reserved {
        let (grant, admitted) = self.enter(|queue, now_ms| queue.reserve(claim, now_ms));
        Reserved { grant, admitted }
    }

    /// Waits for a model's memory and GPUs. The caller must check that the claim can ever fit.
    pub async fn acquire_for_model(self: &Arc<Self>, claim: Claim) -> Grant {
        let (grant, admitted) = self.enter(|queue, now_ms| queue.enter_model(claim, now_ms));
        // The channel cannot close, because a model is never evicted.
        wait_until_admitted(admitted).await;
        grant
    }

    fn enter(
        self: &Arc<Self>,
        enter: impl FnOnce(&mut Queue, u64) -> Ticket,
    ) -> (Grant, watch::Receiver<bool>) {
        let (sender, admitted) = watch::channel(false);
        let ticket = self.change(|state, now_ms| {
            let ticket = enter(&mut state.queue, now_ms);
            state.waiters.insert(ticket, sender);
            ticket
        });
        (
            Grant {
                pool: Arc::clone(self),
                ticket,
            },
            admitted,
        )
    }

    /// Changes the state, starts the queued runs that fit, evicts those that the queue has no room
    /// for, and tells running ones to give way.
    fn change<T>(&self, change: impl FnOnce(&mut State, u64) -> T) -> T {
        let mut state = self.state();
        let now_ms = self.now_ms();
        let result = change(&mut state, now_ms);
        while let Some(ticket) = state.queue.admit(now_ms) {
            if let Some(waiter) = state.waiters.remove(&ticket) {
                waiter.send_replace(true);
            }
        }
        while let Some(ticket) = state.queue.evict() {
            state.waiters.remove(&ticket);
        }
        if state.queue.displace(now_ms) {
            self.recalls.notify_waiters();
        }
        result
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.created.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn busy(&self) -> SandboxError {
        let Demand {
            running, waiting, ..
        } = self.demand();
        SandboxError::Busy(format!(
            "the host is busy: {running} jobs are running and {waiting} are queued; try again later"
        ))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl Reserved {
    /// Returns the ticket with which a run takes over.
    pub const fn ticket(&self) -> Ticket {
        self.grant.ticket
    }

    /// Waits for the reservation's turn. Returns `false` if the reservation is dropped first.
    pub fn granted(&self) -> impl Future<Output = bool> + use<> {
        wait_until_admitted(self.admitted.clone())
    }
}

impl Place for Reserved {
    fn turn(&self) -> Option<Turn> {
        let pool = &self.grant.pool;
        pool.state().queue.turn(self.ticket(), pool.now_ms())
    }

    fn defer(&self) {
        self.grant
            .pool
            .change(|state, now_ms| state.queue.defer(self.ticket(), now_ms));
    }
}

impl Grant {
    /// Returns its place in the pool's queue.
    pub const fn ticket(&self) -> Ticket {
        self.ticket
    }

    /// Returns the indices of its GPUs.
    pub fn gpus(&self) -> Vec<usize> {
        self.pool.state().queue.gpus_of(self.ticket)
    }

    /// Returns whether the model that holds this grant should give way to a waiter.
    pub fn is_awaited(&self) -> bool {
        self.pool.state().queue.is_awaited(self.ticket)
    }

    /// Gives up the cores until [`Self::resume`], but keeps the memory and the GPUs.
    pub(crate) fn park(&self) {
        self.pool
            .change(|state, now_ms| state.queue.park(self.ticket, now_ms));
    }

    /// See [`Queue::park_if_wanted`].
    pub(crate) fn park_if_wanted(&self) -> bool {
        self.pool
            .change(|state, now_ms| state.queue.park_if_wanted(self.ticket, now_ms))
    }

    /// Waits until the owner has taken this run's cores back. The caller suspends the run until
    /// [`Self::resume`] returns.
    pub async fn preempted(&self) {
        loop {
            let changed = self.pool.recalls.notified();
            if self.park_if_wanted() {
                return;
            }
            changed.await;
        }
    }

    /// Returns the job for which this run must stop, if there is one.
    pub fn displacer(&self) -> Option<Displacer> {
        self.pool.state().queue.displacer(self.ticket)
    }

    /// Waits until this run must stop for a more important one.
    pub async fn displaced(&self) -> Displacer {
        loop {
            let changed = self.pool.recalls.notified();
            if let Some(displacer) = self.displacer() {
                return displacer;
            }
            changed.await;
        }
    }

    /// Waits until a run that gave up its cores has them again. It goes ahead of new runs.
    pub async fn resume(&self) {
        let (sender, admitted) = watch::channel(false);
        self.pool.change(|state, now_ms| {
            state.queue.resume(self.ticket, now_ms);
            state.waiters.insert(self.ticket, sender);
        });
        // The channel cannot close, because a run that has started is never evicted.
        wait_until_admitted(admitted).await;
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

async fn wait_until_admitted(mut admitted: watch::Receiver<bool>) -> bool {
    admitted.wait_for(|is_admitted| *is_admitted).await.is_ok()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use mesh30k_ledger::features::priority::SchedulingPriority;
    use mesh30k_ledger::types::{NodeId, Purpose};
    use mesh30k_tasks_core::host::queue::GivingWay;

    use super::*;

    const CORE: Capacity = Capacity {
        cpus: 1,
        memory_bytes: 0,
        gpus: 0,
    };

    fn claim(node: NodeId, purpose: Purpose) -> Claim {
        let priority = SchedulingPriority {
            purpose,
            ..SchedulingPriority::default()
        };
        Claim {
            person: node.into(),
            priority,
            needs: CORE,
            gpu_share_bytes: None,
            is_foreign: false,
            giving_way: GivingWay::Never,
        }
    }

    #[test]
    fn room_for_a_successor_that_never_comes_goes_to_others() {
        let mut pool = Pool::new(Capacity { cpus: 2, ..CORE }, CORE, 1);
        let other = pool.change(|state, now_ms| {
            state
                .queue
                .reserve(claim(NodeId(1), Purpose::ClimateAdaptation), now_ms);
            state
                .queue
                .reserve(claim(NodeId(2), Purpose::Luxury), now_ms)
        });
        assert!(pool.state().queue.turn(other, 0).is_none());
        Arc::get_mut(&mut pool).unwrap().created -= Duration::from_secs(2);
        pool.admit_due();
        assert!(pool.state().queue.turn(other, 0).is_some());
    }
}
