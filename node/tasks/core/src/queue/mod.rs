//! A host's job queue: packs jobs into its cores, memory and GPUs, and shares them fairly.
//!
//! # Order
//! 1. Suspended jobs come first, because they already hold memory.
//! 2. Jobs with the same priority form a class. A class ranks by the priority of its oldest job, which grows while that
//!    job waits (ageing). Payment does not affect priority.
//! 3. Within a class, the [`Tenant`] with the least recent usage comes first (dominant resource fairness).
//! 4. One tenant's jobs come in the order of their arrival.
//!
//! # Backfill
//! Run times are unknown, so the queue cannot predict when a large job will fit. Smaller jobs overtake it for as long
//! as the jobs that first blocked it still do. From then on, its resources are reserved. So a job at the head of the
//! queue waits for at most two generations of jobs.
//!
//! # Invariants
//! - The jobs together never hold more than the machine has.
//! - A foreign job starts or resumes only within the current offer. One that exceeds the whole offer reserves nothing.

mod fair_share;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::features::priority::{SchedulingPriority, priority_milli};
use mesh30k_types::native::Capacity;

use self::fair_share::FairShare;
pub use self::fair_share::Tenant;

/// Identifies a job in a [`Queue`]. Tickets increase in the order of arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(u64);

/// What a job needs, and for whom it runs.
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    pub tenant: Tenant,
    pub priority: SchedulingPriority,
    pub needs: Capacity,
    /// True if another node has sent the job, so that the owner's limits apply.
    pub is_foreign: bool,
}

/// The jobs in a [`Queue`], without the parked ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Demand {
    pub running: u32,
    /// Number of jobs that wait to start or to resume.
    pub waiting: u32,
    /// What the running and the waiting jobs need together.
    pub needs: Capacity,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Waiting,
    Running,
    /// Holds memory and GPUs, and wants no cores.
    Parked,
    /// Holds memory and GPUs, and waits for cores.
    Suspended,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    claim: Claim,
    stage: Stage,
    arrived_ms: u64,
    /// The value of [`Queue::starts`] before the job last started.
    start: u64,
    /// The value of [`Queue::starts`] when the job first had its turn and did not fit.
    blocked_at: Option<u64>,
}

/// Resources for all jobs, and the part of them that foreign jobs may use.
#[derive(Clone, Copy, Debug)]
struct Room {
    machine: Capacity,
    offered: Capacity,
}

/// The running and waiting jobs of a host. After each change, call [`Self::admit`] and then [`Self::evict`] until they
/// return `None`.
#[derive(Debug)]
pub struct Queue {
    total: Room,
    waiting_max: usize,
    entries: BTreeMap<Ticket, Entry>,
    shares: FairShare,
    next_ticket: u64,
    /// Counts the starts of jobs, as a logical clock.
    starts: u64,
}

impl Demand {
    /// Returns the demand as a number of jobs that each need `part`, on a host that has `host`. Rounds up.
    #[must_use]
    pub fn in_units_of(&self, part: Capacity, host: Capacity) -> u32 {
        let slots = host.slots_for(part);
        let free_slots = host.saturating_sub(self.needs).slots_for(part);
        let excess = self.needs.saturating_sub(host);
        let amounts = [
            (u64::from(excess.cpus), u64::from(part.cpus)),
            (excess.memory_bytes, part.memory_bytes),
            (u64::from(excess.gpus), u64::from(part.gpus)),
        ];
        let counts = amounts.into_iter().filter(|(_, unit)| *unit > 0).map(|(amount, unit)| amount.div_ceil(unit));
        let waiting = u32::try_from(counts.fold(0, u64::max)).unwrap_or(u32::MAX);
        slots.saturating_sub(free_slots).saturating_add(waiting)
    }
}

impl Entry {
    fn held(&self) -> Capacity {
        match self.stage {
            Stage::Waiting => Capacity::default(),
            Stage::Running => self.claim.needs,
            Stage::Parked | Stage::Suspended => Capacity { cpus: 0, ..self.claim.needs },
        }
    }

    fn missing(&self) -> Capacity {
        self.claim.needs.saturating_sub(self.held())
    }

    fn class(&self) -> u64 {
        priority_milli(&self.claim.priority)
    }

    fn aged_priority(&self, now_ms: u64) -> u64 {
        let waited_ms = self.claim.priority.waited_ms.saturating_add(now_ms.saturating_sub(self.arrived_ms));
        priority_milli(&SchedulingPriority { waited_ms, ..self.claim.priority })
    }
}

impl Room {
    fn fits(self, entry: &Entry) -> bool {
        let missing = entry.missing();
        self.machine.contains(missing) && (!entry.claim.is_foreign || self.offered.contains(missing))
    }

    const fn without(self, amount: Capacity, is_foreign: bool) -> Self {
        let offered = if is_foreign { self.offered.saturating_sub(amount) } else { self.offered };
        Self { machine: self.machine.saturating_sub(amount), offered }
    }
}

impl Queue {
    /// Creates an empty queue. Foreign jobs may use the part `offered` of `machine`.
    #[must_use]
    pub const fn new(machine: Capacity, offered: Capacity, waiting_max: usize) -> Self {
        Self {
            total: Room { machine, offered },
            waiting_max,
            entries: BTreeMap::new(),
            shares: FairShare::new(machine),
            next_ticket: 0,
            starts: 0,
        }
    }

    /// Returns what all foreign jobs, or all jobs, may hold together now.
    #[must_use]
    pub const fn capacity(&self, is_foreign: bool) -> Capacity {
        if is_foreign { self.total.offered } else { self.total.machine }
    }

    /// Changes the number of cores for foreign jobs. Running jobs keep theirs until [`Self::park_if_surplus`].
    pub const fn offer(&mut self, cpus: u32) {
        self.total.offered.cpus = cpus;
    }

    /// Returns the current load.
    #[must_use]
    pub fn demand(&self) -> Demand {
        let mut demand = Demand::default();
        for entry in self.entries.values().filter(|entry| entry.stage != Stage::Parked) {
            let count = if entry.stage == Stage::Running { &mut demand.running } else { &mut demand.waiting };
            *count = count.saturating_add(1);
            demand.needs = demand.needs.saturating_add(entry.claim.needs);
        }
        demand
    }

    /// Adds a waiting job.
    pub fn enter(&mut self, claim: Claim, now_ms: u64) -> Ticket {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket = self.next_ticket.wrapping_add(1);
        let entry = Entry { claim, stage: Stage::Waiting, arrived_ms: now_ms, start: 0, blocked_at: None };
        self.entries.insert(ticket, entry);
        ticket
    }

    /// Removes a job at any stage, and takes back what it holds.
    pub fn leave(&mut self, ticket: Ticket, now_ms: u64) {
        self.set_stage(ticket, Stage::Waiting, now_ms);
        self.entries.remove(&ticket);
    }

    /// Takes back the cores of a running job. It keeps its memory and its GPUs.
    pub fn park(&mut self, ticket: Ticket, now_ms: u64) {
        self.set_stage(ticket, Stage::Parked, now_ms);
    }

    /// Parks a running foreign job if such jobs hold more cores than are offered. Returns whether it did.
    pub fn park_if_surplus(&mut self, ticket: Ticket, now_ms: u64) -> bool {
        let is_limited = |entry: &Entry| entry.claim.is_foreign && entry.stage == Stage::Running;
        let limited = self.entries.values().filter(|entry| is_limited(entry));
        let held_cpus = limited.map(|entry| entry.claim.needs.cpus).fold(0, u32::saturating_add);
        let is_surplus = held_cpus > self.total.offered.cpus && self.entries.get(&ticket).is_some_and(is_limited);
        if is_surplus {
            self.park(ticket, now_ms);
        }
        is_surplus
    }

    /// Lets a parked job wait for cores. It is never evicted.
    pub fn resume(&mut self, ticket: Ticket, now_ms: u64) {
        self.set_stage(ticket, Stage::Suspended, now_ms);
    }

    /// Starts or resumes the next job that may run, and returns its ticket.
    pub fn admit(&mut self, now_ms: u64) -> Option<Ticket> {
        let mut free = self.room_beside(|_| true);
        if free.machine.cpus == 0 {
            return None;
        }
        self.shares.advance(now_ms);
        let mut blocked_tenants = BTreeSet::new();
        for (ticket, entry) in self.in_order(now_ms) {
            if free.fits(&entry) {
                self.set_stage(ticket, Stage::Running, now_ms);
                self.entries.get_mut(&ticket)?.start = self.starts;
                self.starts = self.starts.saturating_add(1);
                return Some(ticket);
            }
            // One reservation per tenant is enough. A backlog that waits for a GPU must not reserve every core.
            if blocked_tenants.insert(entry.claim.tenant) {
                let blocked_at = *self.entries.get_mut(&ticket)?.blocked_at.get_or_insert(self.starts);
                // A job without cores may keep its memory for any time, so reserving that memory would stall the queue.
                let is_blocker = |other: &Entry| other.start < blocked_at || other.stage != Stage::Running;
                if self.room_beside(is_blocker).fits(&entry) {
                    free = free.without(entry.missing(), entry.claim.is_foreign);
                }
            }
        }
        None
    }

    /// Removes a job if too many wait: the one with the lowest priority, of the tenant that has the most.
    pub fn evict(&mut self, now_ms: u64) -> Option<Ticket> {
        let waiting = || self.entries.iter().filter(|(_, entry)| entry.stage == Stage::Waiting);
        if waiting().count() <= self.waiting_max {
            return None;
        }
        let mut counts = BTreeMap::<Tenant, u32>::new();
        for (_, entry) in waiting() {
            let count = counts.entry(entry.claim.tenant).or_default();
            *count = count.saturating_add(1);
        }
        let (&ticket, _) = waiting().max_by_key(|(ticket, entry)| {
            (counts.get(&entry.claim.tenant), Reverse(entry.aged_priority(now_ms)), **ticket)
        })?;
        self.entries.remove(&ticket);
        Some(ticket)
    }

    /// Returns the jobs that want to run and would fit on the idle host, best first.
    fn in_order(&self, now_ms: u64) -> Vec<(Ticket, Entry)> {
        let mut jobs = Vec::new();
        let mut class_ranks = BTreeMap::new();
        for (ticket, entry) in &self.entries {
            if matches!(entry.stage, Stage::Waiting | Stage::Suspended) && self.total.fits(entry) {
                class_ranks.entry(entry.class()).or_insert_with(|| entry.aged_priority(now_ms));
                jobs.push((*ticket, *entry));
            }
        }
        jobs.sort_by_cached_key(|(ticket, entry)| {
            let class_rank = Reverse(class_ranks.get(&entry.class()));
            (entry.stage != Stage::Suspended, class_rank, self.shares.rank(entry.claim.tenant), *ticket)
        });
        jobs
    }

    /// Returns what would be free if only the selected jobs held resources.
    fn room_beside(&self, is_selected: impl Fn(&Entry) -> bool) -> Room {
        let selected = self.entries.values().filter(|entry| is_selected(entry));
        selected.fold(self.total, |room, entry| room.without(entry.held(), entry.claim.is_foreign))
    }

    fn set_stage(&mut self, ticket: Ticket, stage: Stage, now_ms: u64) {
        let Some(entry) = self.entries.get_mut(&ticket) else { return };
        let released = entry.held();
        entry.stage = stage;
        entry.blocked_at = None;
        self.shares.advance(now_ms);
        self.shares.exchange(entry.claim.tenant, released, entry.held());
    }
}
