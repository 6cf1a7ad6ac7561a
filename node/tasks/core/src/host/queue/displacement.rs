//! Displacement (preemption): running jobs that give way to more important ones.
//!
//! - A job below the default purpose gives way to every job that is not.
//! - In an emergency, an ordinary job with checkpoints gives way to disaster response.
//!
//! Only a job displaces others. A reservation does not, because it waits on many hosts at once. The
//! requester chooses one of them, from the [`Queue::displaceable_slots`] in their offers.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::features::priority::{SchedulingPriority, priority_milli};
use mesh30k_ledger::types::Purpose;
use mesh30k_types::native::Capacity;

use super::{Claim, Entry, Kind, Queue, Room, Stage, Ticket};
use crate::users::person::Person;

/// What happens to a job that gives way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GivingWay {
    /// It never does, for example because it is interactive or must not run twice.
    Never,
    /// It stops, and starts again from the beginning.
    Restart,
    /// It stops, and continues from its last checkpoint.
    Checkpoint,
    /// It gives up its cores, and keeps its memory until it resumes.
    Suspend,
}

/// The job for which another gives way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Displacer {
    pub person: Person,
    pub purpose: Purpose,
    priority_milli: u64,
}

impl Entry {
    /// Returns whether this job has started, and would give way to one with this priority.
    fn gives_way_to(&self, other: &SchedulingPriority) -> bool {
        let purpose = self.claim.priority.purpose;
        let is_outranked = purpose.is_below_default() && !other.purpose.is_below_default();
        let is_for_emergency = other.is_urgent() && purpose != Purpose::DisasterResponse;
        let has_started = self.kind == Kind::Job && self.stage != Stage::Waiting;

        match self.claim.giving_way {
            _ if !has_started || self.displacer.is_some() => false,
            GivingWay::Never => false,
            GivingWay::Restart => is_outranked,
            GivingWay::Checkpoint => is_outranked || is_for_emergency,
            GivingWay::Suspend => is_outranked && self.stage == Stage::Running,
        }
    }

    fn is_waiting_job(&self) -> bool {
        self.kind == Kind::Job && self.wants_to_run() && self.displacer.is_none()
    }
}

impl Queue {
    /// Chooses the jobs that must give way, so that waiting jobs can start. Returns whether it
    /// chose any. Each learns of that from [`Self::displacer`] or [`Self::park_if_wanted`].
    pub fn displace(&mut self, now_ms: u64) -> bool {
        let most_urgent = self
            .entries
            .values()
            .filter(|entry| entry.is_waiting_job())
            .map(|entry| entry.claim.priority)
            .max_by_key(|priority| (priority.is_urgent(), !priority.purpose.is_below_default()));
        if most_urgent.is_none_or(|priority| self.candidates_for(&priority).is_empty()) {
            return false;
        }

        // The room that earlier victims will leave belongs to the waiters, in their order.
        let mut served = Vec::new();
        let mut has_displaced = false;
        for (_, waiter) in self.in_order(now_ms) {
            if !waiter.is_waiting_job() {
                continue;
            }
            let Some(victims) = self.victims_for(&waiter, &served) else {
                continue;
            };

            let displacer = Displacer {
                person: waiter.claim.person,
                purpose: waiter.claim.priority.purpose,
                priority_milli: waiter.class(),
            };
            for ticket in victims {
                self.entries
                    .entry(ticket)
                    .and_modify(|victim| victim.displacer = Some(displacer));
                has_displaced = true;
            }
            served.push(waiter);
        }
        has_displaced
    }

    /// Returns the job for which this one must stop, if there is one.
    pub fn displacer(&self, ticket: Ticket) -> Option<Displacer> {
        let entry = self.entries.get(&ticket)?;
        entry
            .displacer
            .filter(|_| entry.claim.giving_way != GivingWay::Suspend)
    }

    /// Returns how many more jobs with this claim could start if others gave way to them.
    pub fn displaceable_slots(&self, claim: Claim) -> u32 {
        let candidates: BTreeSet<_> = self.candidates_for(&claim.priority).into_iter().collect();
        if candidates.is_empty() {
            return 0;
        }

        let job = Entry::new(claim, 0);
        let ahead: Vec<_> = self
            .entries
            .values()
            .filter(|entry| entry.is_waiting_job() && entry.class() >= job.class())
            .copied()
            .collect();
        let slots_without = |victims| self.room_after(victims, &ahead).slots_for(&job);
        slots_without(&candidates).saturating_sub(slots_without(&BTreeSet::new()))
    }

    /// Returns the highest priority for which a job is giving way, in thousandths. Jobs below it
    /// must not take the room that is opening.
    pub(super) fn displacing_priority_milli(&self) -> u64 {
        let displacers = self.entries.values().filter_map(|entry| entry.displacer);
        displacers.map(|it| it.priority_milli).max().unwrap_or(0)
    }

    /// Returns a minimal set of jobs whose resources let `waiter` start after the waiters `ahead`
    /// of it, or `None` if it would not fit even without all of them.
    fn victims_for(&self, waiter: &Entry, ahead: &[Entry]) -> Option<BTreeSet<Ticket>> {
        let candidates = self.candidates_for(&waiter.claim.priority);
        let mut victims = candidates.iter().copied().collect();
        if !self.room_after(&victims, ahead).fits(waiter) {
            return None;
        }

        for spared in candidates {
            victims.remove(&spared);
            if !self.room_after(&victims, ahead).fits(waiter) {
                victims.insert(spared);
            }
        }
        Some(victims)
    }

    /// Returns the jobs that would give way to this priority, with the worst victims first: the
    /// more important, then those that would lose their work, then the older.
    fn candidates_for(&self, priority: &SchedulingPriority) -> Vec<Ticket> {
        let mut candidates: Vec<_> = self
            .entries
            .iter()
            .filter(|(_, entry)| entry.gives_way_to(priority))
            .collect();
        candidates.sort_by_key(|(_, entry)| {
            (
                Reverse(priority_milli(&entry.claim.priority)),
                entry.claim.giving_way != GivingWay::Restart,
                entry.start,
            )
        });
        candidates.into_iter().map(|(ticket, _)| *ticket).collect()
    }

    /// Returns what will be free once `victims`, the earlier victims and the models have given way,
    /// and those `waiters` that fit have started.
    fn room_after(&self, victims: &BTreeSet<Ticket>, waiters: &[Entry]) -> Room {
        let is_victim =
            |ticket, entry: &Entry| entry.displacer.is_some() || victims.contains(&ticket);
        let mut room = self
            .room_beside(|ticket, entry| entry.kind != Kind::Model && !is_victim(ticket, entry));

        for (ticket, entry) in &self.entries {
            if entry.claim.giving_way == GivingWay::Suspend && is_victim(*ticket, entry) {
                let retained = Capacity {
                    cpus: 0,
                    ..entry.held()
                };
                room.subtract(retained, entry.claim.is_foreign);
            }
        }

        for waiter in waiters {
            if room.fits(waiter) {
                room = room.without(waiter, &room);
            }
        }
        room
    }
}
