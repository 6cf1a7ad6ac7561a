//! A host's job queue: packs jobs and models into its cores, memory and GPUs, and shares them
//! fairly.
//!
//! Run times are unknown, and range from milliseconds to days. So the policy measures time in
//! *rounds*: a round is the length of the longest job that has recently ended here. A job's *width*
//! is its dominant share of the machine.
//!
//! # Order
//! Jobs below the default purpose come after all others, and may starve. Within each of these two
//! groups:
//!
//! 1. Jobs that have had their turn come first: suspended jobs, and jobs that take over a granted
//!    reservation. The *line* of those that wait only for models is next.
//! 2. Jobs with the same priority form a class. A class ranks by the priority of its oldest job,
//!    which grows with the width of the jobs of higher classes that start meanwhile (ageing). So a
//!    priority lasts equally well for short and long jobs. Payment does not affect priority.
//! 3. Within a class, *overdue* jobs come first. No job of their person and size has started for
//!    several rounds.
//! 4. Then the [`Person`] with the least recent usage comes first (dominant resource fairness).
//!    Wide jobs get a bonus, because a large gap is quickly filled with narrow jobs, but takes a
//!    round to open again. The first job of a *newcomer*, who has no other job here and no recent
//!    usage, gets the full bonus whatever its width.
//! 5. One person's jobs of equal size come in the order of their arrival.
//!
//! # Backfill
//! Narrow jobs overtake a job that does not fit. Holding resources for it instead idles them, so
//! the queue does that only if the job is ahead by rules 1 to 3, or its person is well behind the
//! overtaker. It also first waits for the jobs that originally blocked it, which may run for weeks.
//! So the first overdue job waits for at most two generations of jobs.
//!
//! # Displacement
//! Some running jobs give way to more important ones; see [`Queue::displace`]. A worker, which
//! runs one call after another, ends by itself when [`Queue::waiters_for`] names somebody.
//!
//! # Models
//! A model waits like a job, but needs no cores. Once loaded, it stays until its supervisor unloads
//! it, which it does when [`Queue::is_awaited`]. A job or a model that would start if no model were
//! loaded joins the line, with one place per person. Only the line makes models give way, and only
//! the line can keep a model that fits from loading. It is first come, first served, so a model
//! that has given way queues behind the waiter.
//!
//! # GPUs
//! A claim needs whole cards, which are the largest free ones, or a share of one card's memory,
//! which is placed by best fit. Memory that other programs use is not free.
//!
//! # Invariants
//! - The jobs and models together never hold more than the machine has, or than any card has.
//! - A foreign job starts or resumes only within the current offer. One that exceeds the whole
//!   offer reserves nothing.

mod admission;
mod card;
mod displacement;
mod fair_share;
mod gpu_state;
mod gpus;
mod holdings;
mod load;
mod models;
mod reservation;
mod room;
#[cfg(test)]
mod tests;
mod waiters;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use mesh30k_ledger::features::priority::{SchedulingPriority, priority_milli};
use mesh30k_types::native::Capacity;

use self::card::Card;
pub use self::displacement::{Displacer, GivingWay};
use self::fair_share::FairShare;
pub use self::gpu_state::{GpuNeed, GpuState};
pub use self::holdings::{HOLDINGS_MAX, Holding};
pub use self::load::QueueLoad;
pub use self::reservation::Turn;
use self::room::Room;
use crate::users::person::Person;

/// A waiting job's priority rises by this many thousandths each time that jobs of higher classes
/// have filled the machine once. For example, a job of the default purpose starts after disaster
/// response has filled the machine six times.
const AGEING_MILLI: f64 = 500.0;

/// Identifies a job in a [`Queue`]. Tickets increase in the order of arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(u64);

/// What a job needs, and for whom it runs.
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    pub person: Person,
    pub priority: SchedulingPriority,
    /// The resources that the job needs. `needs.gpus` counts whole cards.
    pub needs: Capacity,
    /// The memory that the job needs on one shared card, if it needs no whole card.
    pub gpu_share_bytes: Option<u64>,
    /// True if another node has sent the job, so that the owner's limits apply.
    pub is_foreign: bool,
    pub giving_way: GivingWay,
}

/// The jobs in a [`Queue`], without the parked ones and the models. A reservation is not a job: it
/// waits on many hosts at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Demand {
    pub running: u32,
    /// Number of jobs that wait to start or to resume.
    pub waiting: u32,
    /// What the running and the waiting jobs need together, with the reservations that were
    /// granted, and the GPUs that jobs share or other programs use.
    pub needs: Capacity,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Job,
    Reservation,
    /// A model. It is in [`Stage::Parked`] while it is loaded.
    Model,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Waiting,
    Running,
    /// Holds memory and GPUs, and wants no cores.
    Parked,
    /// Holds memory and GPUs, and waits for cores.
    Suspended,
    /// A reservation that has given its resources back, because its job is not ready.
    Deferred,
}

/// Why an entry goes ahead of the fair order. The first variant goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Precedence {
    /// The job's reservation has just left, so its resources are free.
    Granted,
    Suspended,
    /// The job's reservation had its turn before the job was ready.
    Deferred,
    Ordinary,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    claim: Claim,
    stage: Stage,
    kind: Kind,
    /// True for the first job of a newcomer to a host that is running other jobs, until it starts.
    is_newcomer: bool,
    precedence: Precedence,
    arrived_ms: u64,
    started_ms: u64,
    /// When the timer for becoming overdue started: at the job's arrival, or at the latest start of
    /// a job of the same person and size.
    served_ms: u64,
    /// The latest start of such a job on another host.
    served_elsewhere_ms: u64,
    /// Since when resources have been kept idle for this entry.
    holding_since_ms: Option<u64>,
    /// The value of [`Queue::starts`] before the job last started.
    start: u64,
    /// The value of [`Queue::starts`] when the job first had its turn and did not fit.
    blocked_at: Option<u64>,
    /// The total width of the jobs of higher classes that have started while it waited.
    overtaken_width: f64,
    /// The job to which it must give way.
    displacer: Option<Displacer>,
}

/// The running and waiting jobs of a host. After each change, call [`Self::admit`] and then
/// [`Self::evict`] until they return `None`, and then [`Self::displace`].
#[derive(Debug)]
pub struct Queue {
    machine: Capacity,
    /// The part of `machine` that foreign jobs may use.
    offered: Capacity,
    cards: Vec<Card>,
    waiting_max: usize,
    entries: BTreeMap<Ticket, Entry>,
    /// The waiters that would start if no model were loaded, first come, first served.
    line: Vec<Ticket>,
    shares: FairShare,
    next_ticket: u64,
    /// Counts the starts of jobs, as a logical clock.
    starts: u64,
}

impl Claim {
    const fn gpus(&self) -> GpuNeed {
        match (self.needs.gpus, self.gpu_share_bytes) {
            (0, None) => GpuNeed::None,
            (0, Some(bytes)) => GpuNeed::Share { bytes },
            (count, _) => GpuNeed::Whole { count },
        }
    }
}

impl Demand {
    /// Returns the demand as a number of jobs that each need `part`, on a host that has `host`.
    /// Rounds up.
    pub fn in_units_of(&self, part: Capacity, host: Capacity) -> u32 {
        let slots = host.slots_for(part);
        let free_slots = host.saturating_sub(self.needs).slots_for(part);

        let excess = self.needs.saturating_sub(host);
        let amounts = [
            (u64::from(excess.cpus), u64::from(part.cpus)),
            (excess.memory_bytes, part.memory_bytes),
            (u64::from(excess.gpus), u64::from(part.gpus)),
        ];
        let counts = amounts
            .into_iter()
            .filter(|(_, unit)| *unit > 0)
            .map(|(amount, unit)| amount.div_ceil(unit));
        let waiting = u32::try_from(counts.fold(0, u64::max)).unwrap_or(u32::MAX);
        slots.saturating_sub(free_slots).saturating_add(waiting)
    }
}

impl Entry {
    const fn new(claim: Claim, now_ms: u64) -> Self {
        Self {
            claim,
            stage: Stage::Waiting,
            kind: Kind::Job,
            is_newcomer: false,
            precedence: Precedence::Ordinary,
            arrived_ms: now_ms,
            started_ms: now_ms,
            served_ms: now_ms,
            served_elsewhere_ms: 0,
            holding_since_ms: None,
            start: 0,
            blocked_at: None,
            overtaken_width: 0.0,
            displacer: None,
        }
    }

    const fn wants_to_run(&self) -> bool {
        matches!(self.stage, Stage::Waiting | Stage::Suspended)
    }

    fn is_like(&self, other: &Self) -> bool {
        self.claim.person == other.claim.person
            && self.claim.needs == other.claim.needs
            && self.claim.gpus() == other.claim.gpus()
    }

    fn held(&self) -> Capacity {
        match self.stage {
            Stage::Waiting | Stage::Deferred => Capacity::default(),
            Stage::Running => self.claim.needs,
            Stage::Parked | Stage::Suspended => Capacity {
                cpus: 0,
                ..self.claim.needs
            },
        }
    }

    fn missing(&self) -> Capacity {
        self.claim.needs.saturating_sub(self.held())
    }

    const fn missing_gpus(&self) -> GpuNeed {
        match self.stage {
            Stage::Waiting | Stage::Deferred => self.claim.gpus(),
            Stage::Running | Stage::Parked | Stage::Suspended => GpuNeed::None,
        }
    }

    fn class(&self) -> u64 {
        priority_milli(&self.claim.priority)
    }

    fn aged_priority(&self) -> u64 {
        let bonus_milli = (self.overtaken_width * AGEING_MILLI) as u64;
        self.class().saturating_add(bonus_milli)
    }
}

impl Queue {
    /// Creates an empty queue. Foreign jobs may use the cores and the memory of `offered`, and
    /// every GPU.
    pub fn new(machine: Capacity, offered: Capacity, waiting_max: usize) -> Self {
        Self {
            machine,
            offered: Capacity {
                gpus: machine.gpus,
                ..offered
            },
            cards: (0..machine.gpus).map(|_| Card::default()).collect(),
            waiting_max,
            entries: BTreeMap::new(),
            line: Vec::new(),
            shares: FairShare::new(machine),
            next_ticket: 0,
            starts: 0,
        }
    }

    /// Returns what all foreign jobs, or all jobs, may hold together now.
    pub const fn capacity(&self, is_foreign: bool) -> Capacity {
        if is_foreign {
            self.offered
        } else {
            self.machine
        }
    }

    /// Changes the number of cores for foreign jobs. Running jobs keep theirs until
    /// [`Self::park_if_wanted`].
    pub const fn offer(&mut self, cpus: u32) {
        self.offered.cpus = cpus;
    }

    /// Returns the current load.
    pub fn demand(&self) -> Demand {
        let mut demand = Demand::default();
        for entry in self.entries.values() {
            match (entry.stage, entry.kind) {
                (_, Kind::Model) | (Stage::Parked, _) | (Stage::Waiting, Kind::Reservation) => {
                    continue;
                }
                (_, Kind::Reservation) => {}
                (Stage::Running, Kind::Job) => demand.running = demand.running.saturating_add(1),
                (_, Kind::Job) => demand.waiting = demand.waiting.saturating_add(1),
            }
            demand.needs = demand.needs.saturating_add(entry.claim.needs);
        }

        // A card counts as a whole if another program or a job's share uses any of it.
        let has_share = |ticket: Ticket| {
            self.entries
                .get(&ticket)
                .is_some_and(|it| it.kind != Kind::Model && it.claim.gpu_share_bytes.is_some())
        };
        for _ in self
            .cards
            .iter()
            .filter(|card| card.state().is_used_by_others() || card.beside(has_share).is_held())
        {
            demand.needs.gpus = demand.needs.gpus.saturating_add(1);
        }

        demand
    }

    /// Returns how many such jobs the idle host runs at the same time, and the current load as a
    /// number of such jobs.
    pub fn slots_and_load(
        &self,
        needs: Capacity,
        gpu_share_bytes: Option<u64>,
        is_foreign: bool,
    ) -> (u32, u32) {
        let host = self.capacity(is_foreign);
        let demand = self.demand();
        let slots = host.slots_for(needs);
        let load = demand.in_units_of(needs, host);
        let Some(share_bytes) = gpu_share_bytes else {
            return (slots, load);
        };

        let shares_in = |room_bytes: fn(&GpuState) -> u64| {
            let shares = self
                .cards
                .iter()
                .filter_map(|card| room_bytes(&card.state()).checked_div(share_bytes));
            u32::try_from(shares.fold(0, u64::saturating_add)).unwrap_or(u32::MAX)
        };

        let free_slots = slots
            .saturating_sub(load)
            .min(shares_in(GpuState::spare_bytes));
        let slots = slots.min(shares_in(GpuState::share_bytes_max));
        let waiting = if free_slots == 0 { demand.waiting } else { 0 };
        (
            slots,
            slots.saturating_sub(free_slots).saturating_add(waiting),
        )
    }

    /// Adds a waiting job.
    pub fn enter(&mut self, claim: Claim, now_ms: u64) -> Ticket {
        self.insert(Entry::new(claim, now_ms))
    }

    fn insert(&mut self, entry: Entry) -> Ticket {
        self.advance(entry.arrived_ms);
        let ticket = Ticket(self.next_ticket);
        self.next_ticket = self.next_ticket.wrapping_add(1);

        // A job must not become overdue before an older one of its kind.
        let alike = self
            .entries
            .values()
            .filter(|other| other.wants_to_run() && other.is_like(&entry));
        let served_ms = alike
            .map(|other| other.served_ms)
            .fold(entry.served_ms, u64::max);

        let is_newcomer = self.is_newcomer(entry.claim.person);
        self.entries.insert(
            ticket,
            Entry {
                served_ms,
                is_newcomer,
                ..entry
            },
        );
        ticket
    }

    fn is_newcomer(&self, person: Person) -> bool {
        self.shares.rank(person) <= 0.0
            && self
                .entries
                .values()
                .all(|entry| entry.claim.person != person)
            && self
                .entries
                .values()
                .any(|entry| entry.stage == Stage::Running && entry.kind == Kind::Job)
    }

    /// Removes a job at any stage, and takes back what it holds.
    pub fn leave(&mut self, ticket: Ticket, now_ms: u64) {
        let Some(entry) = self.entries.get(&ticket).copied() else {
            return;
        };

        if entry.stage == Stage::Running && entry.kind == Kind::Job {
            self.shares
                .on_job_ended(now_ms.saturating_sub(entry.started_ms));
        }
        self.remove(ticket, now_ms);

        // Charge a person for the time that the host held resources idle for a grant that was never
        // used.
        let is_unused_grant = entry.kind == Kind::Reservation && !entry.wants_to_run();
        if is_unused_grant && let Some(since_ms) = entry.holding_since_ms {
            self.shares.charge(
                entry.claim.person,
                entry.claim.needs,
                now_ms.saturating_sub(since_ms),
            );
        }
    }

    fn remove(&mut self, ticket: Ticket, now_ms: u64) {
        self.set_stage(ticket, Stage::Waiting, now_ms);
        self.entries.remove(&ticket);
    }

    /// Takes back the cores of a running job. It keeps its memory and its GPUs.
    pub fn park(&mut self, ticket: Ticket, now_ms: u64) {
        self.set_stage(ticket, Stage::Parked, now_ms);
    }

    /// Parks a running job that gives way by [`GivingWay::Suspend`], or a foreign one if such jobs
    /// hold more cores than are offered. Returns whether it did.
    pub fn park_if_wanted(&mut self, ticket: Ticket, now_ms: u64) -> bool {
        let is_limited = |entry: &Entry| entry.claim.is_foreign && entry.stage == Stage::Running;
        let limited = self.entries.values().filter(|entry| is_limited(entry));
        let held_cpus = limited
            .map(|entry| entry.claim.needs.cpus)
            .fold(0, u32::saturating_add);
        let is_surplus =
            held_cpus > self.offered.cpus && self.entries.get(&ticket).is_some_and(is_limited);
        let is_displaced = self.entries.get(&ticket).is_some_and(|entry| {
            entry.displacer.is_some() && entry.claim.giving_way == GivingWay::Suspend
        });

        let is_wanted = is_surplus || is_displaced;
        if is_wanted {
            self.park(ticket, now_ms);
        }
        is_wanted
    }

    /// Lets a parked job wait for cores. It is never evicted.
    pub fn resume(&mut self, ticket: Ticket, now_ms: u64) {
        self.set_stage(ticket, Stage::Suspended, now_ms);
    }

    /// Removes a job if too many wait: the one with the lowest priority, of the person that has the
    /// most.
    pub fn evict(&mut self) -> Option<Ticket> {
        let waiting = self.entries.iter().filter(|(_, it)| {
            it.stage == Stage::Waiting
                && it.precedence == Precedence::Ordinary
                && it.kind == Kind::Job
        });
        if waiting.clone().count() <= self.waiting_max {
            return None;
        }

        let mut counts = BTreeMap::<Person, u32>::new();
        for (_, entry) in waiting.clone() {
            let count = counts.entry(entry.claim.person).or_default();
            *count = count.saturating_add(1);
        }

        let (&ticket, _) = waiting.max_by_key(|(ticket, entry)| {
            (
                counts.get(&entry.claim.person),
                Reverse(entry.aged_priority()),
                **ticket,
            )
        })?;
        self.entries.remove(&ticket);
        Some(ticket)
    }

    /// Brings the fair shares up to date. Call it before the entries change.
    fn advance(&mut self, now_ms: u64) {
        let idle = self.idle_room();
        let waiting = self
            .entries
            .values()
            .filter(|entry| entry.wants_to_run() && idle.fits(entry));
        self.shares
            .advance(now_ms, waiting.map(|entry| entry.claim.person));
    }

    /// Returns what would be free if the queue were empty.
    fn idle_room(&self) -> Room {
        let gpus = self
            .cards
            .iter()
            .map(|card| card.beside(|_| false))
            .collect();
        Room {
            machine: self.machine,
            offered: self.offered,
            gpus,
        }
    }

    /// Returns what would be free if only the selected entries held resources.
    fn room_beside(&self, is_selected: impl Fn(Ticket, &Entry) -> bool) -> Room {
        let is_holder = |ticket: Ticket| {
            let entry = self.entries.get(&ticket);
            entry.is_some_and(|entry| is_selected(ticket, entry))
        };
        let gpus = self
            .cards
            .iter()
            .map(|card| card.beside(is_holder))
            .collect();

        let mut room = Room {
            machine: self.machine,
            offered: self.offered,
            gpus,
        };
        for (ticket, entry) in &self.entries {
            if is_selected(*ticket, entry) {
                room.subtract(entry.held(), entry.claim.is_foreign);
            }
        }
        room
    }

    fn set_stage(&mut self, ticket: Ticket, stage: Stage, now_ms: u64) {
        self.advance(now_ms);
        let Some(entry) = self.entries.get_mut(&ticket) else {
            return;
        };

        let released = entry.held();
        entry.stage = stage;
        entry.precedence = if stage == Stage::Suspended {
            Precedence::Suspended
        } else {
            Precedence::Ordinary
        };
        entry.blocked_at = None;
        entry.is_newcomer = false;
        if entry.claim.giving_way == GivingWay::Suspend {
            // A suspended job gives way by releasing its cores, so its displacement is complete.
            entry.displacer = None;
        }

        self.shares
            .exchange(entry.claim.person, released, entry.held());
        if matches!(stage, Stage::Waiting | Stage::Deferred) {
            for card in &mut self.cards {
                card.release(ticket, now_ms);
            }
        }
    }
}
