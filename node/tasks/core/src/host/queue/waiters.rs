//! Cooperative yielding: tells a job that can end at any time who waits for its resources.

use mesh30k_types::connectivity::Waiters;

use super::{Entry, Queue, Room, Stage, Ticket};

impl Queue {
    /// Returns who lacks a kind of resource that a job holds. Reservations and models count too.
    pub fn waiters_for(&self, ticket: Ticket) -> Waiters {
        let Some(job) = self.entries.get(&ticket) else {
            return Waiters::Nobody;
        };
        if job.stage != Stage::Running {
            return Waiters::OtherPerson;
        }
        if !self.entries.values().any(Entry::wants_to_run) {
            return Waiters::Nobody;
        }

        let idle = self.idle_room();
        let free = self.room_beside(|_, _| true);
        self.entries
            .values()
            .filter(|waiter| waiter.wants_to_run() && idle.fits(waiter))
            .filter(|waiter| job.is_in_way_of(waiter, &free))
            .map(|waiter| {
                if waiter.claim.person == job.claim.person {
                    Waiters::SamePerson
                } else {
                    Waiters::OtherPerson
                }
            })
            .fold(Waiters::Nobody, Waiters::max)
    }
}

impl Entry {
    fn is_in_way_of(&self, waiter: &Self, free: &Room) -> bool {
        let shortfall = free.shortfall(waiter);
        let need = waiter.missing_gpus();
        let lacks_gpus =
            free.gpus.iter().filter(|gpu| gpu.fits(need)).count() < need.cards() as usize;

        shortfall.cpus > 0
            || shortfall.memory_bytes > 0
            || (lacks_gpus && self.claim.gpus().cards() > 0)
    }
}
