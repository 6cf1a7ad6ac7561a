//! The backlog: the requester's queue of tasks that have not started, with late binding (Sparrow,
//! SOSP 2013).
//!
//! A waiting task is only an entry here. It has no driver and causes no traffic.
//!
//! - A [`Demand`] is a person and the resources that one part needs. It has at most one
//!   *reservation* in the queue of each suitable host. When a host grants it, the oldest task that
//!   can run on that host starts there.
//! - A *lone* task, which arrives while no other waits or starts, does not wait for the grant of an
//!   idle host. Its order follows the reservation at once, which saves a round trip.
//! - A slow copy of an agent gets a reservation only once the oldest task has waited for as long as
//!   that copy is slower than the best.
//! - A reservation displaces no job. If no host grants one, the oldest task is ordered on one host
//!   that has offered to make room.
//! - A [`Class`] is a demand and a program. Its tasks can use the same hosts, so they share one
//!   survey. A class is first in, first out. A task with several parts holds back its class until
//!   its last part is placed.
//! - Only each person's oldest classes, the *window*, are surveyed and get reservations. So the
//!   cost of a step does not depend on the number of tasks.
//! - A class without a host leaves the window. Its oldest task starts as a *probe*, whose driver
//!   waits or fails like that of any task. If there are too many probes, the class is *parked*
//!   until its next survey.
//! - The single tasks of a class share one probation, so a host gets only a few of them until it
//!   seems to work.
//! - Paid tasks need no reservation. They wait for one of a bounded number of drivers.
//!
//! The node tells the [`Backlog`] what it observes, and executes the [`Action`]s of
//! [`Backlog::poll`]. Nothing here is stored: after a restart, the tasks' sequence numbers restore
//! the order. [`Occupancy`] limits the queue's size.

mod actions;
mod class;
mod occupancy;
mod probations;
mod window;

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::TimeMs;

pub use self::class::{Class, Demand, Displaceable, HostLoad, Hosts};
pub use self::occupancy::{Occupancy, QueueFull, TaskKind, Weight};
use self::probations::Probations;
use self::window::ReadyClasses;
use crate::schedule::CandidateId;
pub use crate::schedule::probation::ProbationHandle;
use crate::users::person::Person;

/// The interval between a class's surveys is its age divided by [`SURVEY_AGE_DIVISOR`], clamped to
/// these bounds.
const SURVEY_MS_MIN: u64 = 1_000;
const SURVEY_MS_MAX: u64 = 30_000;
const SURVEY_AGE_DIVISOR: u64 = 4;
/// After a start or a transient refusal, the class is surveyed again within this time.
const REFRESH_MS: u64 = 2_000;

/// A waiting task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The task's place in the order of submission. It identifies the task.
    pub sequence: u64,
    pub class: Class,
    pub has_several_parts: bool,
    /// When the task's timeout ends.
    pub deadline: Option<TimeMs>,
}

/// Why a task may start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// The host holds resources for one part, or will after [`Action::ReserveAhead`]. The task
    /// takes over the reservation.
    Granted { on: CandidateId, reservation: u64 },
    /// A driver for paid work is free.
    Paid,
    /// The task has had no host since this time.
    Probe { since: TimeMs },
    /// The task had its turn before a restart, and still has parts to place.
    Resumed,
}

/// What the node must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Find the hosts for the task `sequence`, and call [`Backlog::on_survey`].
    Survey {
        class: Class,
        sequence: u64,
        is_quick: bool,
    },
    /// Queue for what the task `sequence` needs, until [`Backlog::on_granted`] or
    /// [`Backlog::on_refused`].
    Reserve {
        reservation: u64,
        on: CandidateId,
        sequence: u64,
    },
    /// Send a reservation once, ahead of the order of the task `sequence`, which starts next. The
    /// answer does not matter: without a grant, the order waits in the host's queue.
    ReserveAhead {
        reservation: u64,
        on: CandidateId,
        sequence: u64,
    },
    /// Give up a reservation, whether or not it was granted.
    Release { reservation: u64, on: CandidateId },
    /// Start a task's driver. Then call [`Backlog::on_running`], [`Backlog::on_placed`] and
    /// [`Backlog::on_ended`].
    Start { sequence: u64, turn: Turn },
    /// A task has left the backlog, because its deadline has passed.
    Expire { sequence: u64 },
}

/// The waiting tasks of one requester.
#[derive(Debug, Default)]
pub struct Backlog {
    /// Each task with the time of its arrival.
    entries: BTreeMap<u64, (Entry, TimeMs)>,
    deadlines: BTreeSet<(TimeMs, u64)>,
    classes: BTreeMap<Class, ClassState>,
    ready: ReadyClasses,
    parked: BTreeSet<(TimeMs, Class)>,
    reservations: BTreeMap<(Demand, CandidateId), Reservation>,
    next_reservation: u64,
    /// The lone task, until its first survey has answered or another task arrives.
    lone_task: Option<u64>,
    /// For each demand in the window, when its best host's head start ends and it queues on all
    /// hosts.
    head_starts: BTreeMap<Demand, TimeMs>,
    drivers: BTreeMap<u64, (Class, Turn)>,
    /// The tasks that have used a grant, but have not been seen to run.
    starting: BTreeSet<(Demand, CandidateId, u64)>,
    probes: BTreeMap<u64, Demand>,
    paid_drivers: BTreeMap<Person, usize>,
    probations: Probations,
    /// When to check again whether a probation still excludes a host.
    probation_check: Option<TimeMs>,
}

#[derive(Debug, Default)]
struct ClassState {
    tasks: BTreeSet<u64>,
    created: TimeMs,
    /// `None` while the class waits for a survey.
    hosts: Option<Hosts>,
    /// `None` during a survey.
    survey_due: Option<TimeMs>,
    hostless_since: Option<TimeMs>,
    /// Started tasks that block the class until their parts are placed. There is at most one,
    /// except after a restart.
    held_by: BTreeSet<u64>,
    parked_until: Option<TimeMs>,
}

#[derive(Clone, Copy, Debug)]
struct Reservation {
    id: u64,
    /// The class whose program the host was asked about.
    class: Class,
    is_granted: bool,
    created: TimeMs,
}

impl Backlog {
    /// Creates an empty backlog. Hosts may remember reservations, so `first_reservation` must
    /// differ after a restart.
    pub fn new(first_reservation: u64) -> Self {
        Self {
            next_reservation: first_reservation,
            ..Self::default()
        }
    }

    /// Adds a task that is new, resumed or retried.
    pub fn push(&mut self, entry: Entry, now: TimeMs) {
        let Entry {
            sequence,
            class,
            deadline,
            ..
        } = entry;
        self.on_ended(sequence);
        self.lone_task = (self.is_quiet() && !self.contains(class)).then_some(sequence);
        self.entries.insert(sequence, (entry, now));
        self.deadlines
            .extend(deadline.map(|deadline| (deadline, sequence)));
        self.join(class, now);
        self.update(class, |state| _ = state.tasks.insert(sequence));
    }

    /// Adds a driver with [`Turn::Resumed`]. It holds back its class until [`Self::on_placed`] or
    /// [`Self::on_ended`].
    pub fn resume(&mut self, sequence: u64, class: Class, now: TimeMs) {
        self.on_ended(sequence);
        self.join(class, now);
        self.update(class, |state| _ = state.held_by.insert(sequence));
        self.drivers.insert(sequence, (class, Turn::Resumed));
    }

    /// Returns the probation that a task shares with its class. Call it for each [`Action::Start`].
    pub fn probation_of(&self, sequence: u64) -> Option<ProbationHandle> {
        let &(class, Turn::Granted { .. }) = self.drivers.get(&sequence)? else {
            return None;
        };
        let has_several_parts = self
            .classes
            .get(&class)
            .is_some_and(|state| state.held_by.contains(&sequence));
        if has_several_parts {
            return None;
        }
        Some(self.probations.get(class)?.for_task(sequence))
    }

    /// Removes a task if it is waiting.
    pub fn remove(&mut self, sequence: u64) {
        let Some((entry, _)) = self.entries.remove(&sequence) else {
            return;
        };
        self.lone_task = None;
        if let Some(deadline) = entry.deadline {
            self.deadlines.remove(&(deadline, sequence));
        }
        self.probations.leave(entry.class, sequence);
        self.update(entry.class, |state| _ = state.tasks.remove(&sequence));
    }

    /// Returns whether a task waits in this class or holds it back.
    pub fn contains(&self, class: Class) -> bool {
        self.classes.contains_key(&class)
    }

    /// Returns whether a task that has started holds back this class.
    pub fn is_held(&self, class: Class) -> bool {
        self.classes
            .get(&class)
            .is_some_and(|state| !state.held_by.is_empty())
    }

    /// Records the result of [`Action::Survey`].
    pub fn on_survey(&mut self, class: Class, hosts: Hosts, now: TimeMs) {
        let Some(state) = self.classes.get_mut(&class) else {
            return;
        };
        if let Some(probation) = self.probations.get(class) {
            probation.grant_parole(now);
        }

        // The longer a class has waited for free hosts, the less often it surveys them.
        let age_ms = if matches!(hosts, Hosts::Free { .. }) {
            now.since_ms(state.created)
        } else {
            0
        };
        let delay_ms = (age_ms / SURVEY_AGE_DIVISOR).clamp(SURVEY_MS_MIN, SURVEY_MS_MAX);
        state.survey_due = Some(now.plus_ms(delay_ms));

        // `on_refused` removes each host that refuses. If the previous list is still `Free`, at
        // least one host has not refused its reservation, so the class has a host.
        if let Some(Hosts::Free { .. }) = state.hosts.replace(hosts) {
            self.on_host_found(class);
        }
    }

    /// Records that a host holds the resources of a reservation.
    pub fn on_granted(&mut self, reservation: u64) {
        let Some(granted) = self
            .reservations
            .values_mut()
            .find(|it| it.id == reservation)
        else {
            return;
        };
        granted.is_granted = true;
        let class = granted.class;
        self.on_host_found(class);
    }

    /// Records that a host has refused a reservation or is unreachable. The class omits it until
    /// its next survey.
    pub fn on_refused(&mut self, reservation: u64, is_final: bool, now: TimeMs) {
        let refused = self
            .reservations
            .iter()
            .find(|(_, it)| it.id == reservation);
        let Some((&(demand, on), &Reservation { class, .. })) = refused else {
            return;
        };
        self.reservations.remove(&(demand, on));
        let Some(state) = self.classes.get_mut(&class) else {
            return;
        };
        if !is_final {
            state.refresh_soon(now);
        }
        if let Some(Hosts::Free { ranked, .. }) = &mut state.hosts {
            ranked.retain(|host| *host != on);
            if ranked.is_empty() {
                state.hosts = Some(Hosts::None { is_final });
            }
        }
    }

    /// Records that a part of a started task has been seen to run.
    pub fn on_running(&mut self, sequence: u64) {
        if let Some((class, Turn::Granted { on, .. })) = self.drivers.get(&sequence) {
            self.starting.remove(&(class.demand, *on, sequence));
        }
    }

    /// Records that a started task no longer holds back its class.
    pub fn on_placed(&mut self, sequence: u64, now: TimeMs) {
        let Some(&(class, _)) = self.drivers.get(&sequence) else {
            return;
        };
        if self.probes.remove(&sequence).is_some() {
            self.on_host_found(class);
        }
        self.update(class, |state| {
            if state.held_by.remove(&sequence) {
                state.forget_hosts(now);
            }
        });
    }

    /// Records that a started task's driver has ended.
    pub fn on_ended(&mut self, sequence: u64) {
        self.on_running(sequence);
        let Some((class, turn)) = self.drivers.remove(&sequence) else {
            return;
        };
        self.probes.remove(&sequence);
        self.update(class, |state| _ = state.held_by.remove(&sequence));
        self.probations.leave(class, sequence);
        if turn == Turn::Paid {
            self.paid_drivers
                .entry(class.demand.person)
                .and_modify(|count| *count = count.saturating_sub(1));
            self.paid_drivers.retain(|_, count| *count > 0);
        }
    }

    /// Returns whether no task waits or starts. A survey may miss the load of such tasks.
    fn is_quiet(&self) -> bool {
        self.entries.is_empty() && self.reservations.is_empty() && self.starting.is_empty()
    }

    fn join(&mut self, class: Class, now: TimeMs) {
        let new = || ClassState {
            created: now,
            survey_due: Some(now),
            ..ClassState::default()
        };
        self.classes.entry(class).or_insert_with(new);
        self.probations.join(class, now);
    }

    /// Notes that a class without a host has found one. The host may also suit the parked classes
    /// of the same demand, so they are unparked to preserve the order of submission.
    fn on_host_found(&mut self, class: Class) {
        if self
            .classes
            .get_mut(&class)
            .and_then(|state| state.hostless_since.take())
            .is_none()
        {
            return;
        }
        let siblings: Vec<_> = self
            .parked
            .iter()
            .map(|(_, it)| *it)
            .filter(|it| it.demand == class.demand)
            .collect();
        for sibling in siblings {
            self.update(sibling, |state| {
                state.parked_until = None;
                state.hostless_since = None;
            });
        }
    }

    /// Changes a class and keeps the indexes in step. Removes a class that has no task left.
    fn update(&mut self, class: Class, change: impl FnOnce(&mut ClassState)) {
        let Some(state) = self.classes.get_mut(&class) else {
            return;
        };

        if let Some(oldest) = state.tasks.first() {
            self.ready.remove((*oldest, class));
        }
        if let Some(until) = state.parked_until {
            self.parked.remove(&(until, class));
        }

        change(state);
        match (state.tasks.first(), state.parked_until) {
            _ if !state.held_by.is_empty() => {}
            (None, _) => _ = self.classes.remove(&class),
            (Some(_), Some(until)) => _ = self.parked.insert((until, class)),
            (Some(oldest), None) => self.ready.insert((*oldest, class)),
        }
    }
}

impl ClassState {
    fn refresh_soon(&mut self, now: TimeMs) {
        self.survey_due = self.survey_due.map(|due| due.min(now.plus_ms(REFRESH_MS)));
    }

    fn forget_hosts(&mut self, now: TimeMs) {
        self.hosts = None;
        self.survey_due = self.survey_due.map(|_| now);
    }
}

#[cfg(test)]
mod tests;
