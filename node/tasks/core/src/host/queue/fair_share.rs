//! Dominant resource fairness (Ghodsi et al., NSDI 2011) over time, and over all hosts of a pool.
//!
//! As in fair queueing, only a person's *lead* over the least served person who waits counts. So
//! using an idle pool costs nothing, and a newcomer cannot take the whole pool to catch up.

use std::collections::BTreeMap;

use mesh30k_types::native::Capacity;

use crate::users::person::Person;

/// The bounds of a round.
const ROUND_MIN_MS: u64 = 1_000;
const ROUND_MAX_MS: u64 = 24 * 3_600_000;
/// Each job that ends shortens the round by `1 / ROUND_MEMORY_JOBS`, unless the job was longer.
const ROUND_MEMORY_JOBS: u64 = 100;
/// A lead decays with this time constant.
const MEMORY_ROUNDS: f64 = 30.0;
/// A rank includes what a person's running jobs will use in this time. Otherwise one person would
/// take all the cores that become free together.
const LOOKAHEAD_ROUNDS: f64 = 0.5;
/// A person's holdings on other hosts count as at most this many times this machine, because
/// reports may be false. People who all exceed the cap are ranked by what they hold here.
const ELSEWHERE_WIDTH_MAX: f64 = 16.0;

#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    held: Capacity,
    held_elsewhere: Capacity,
    /// In milliseconds of this whole machine.
    lead_ms: f64,
}

/// What each person holds, and has recently held.
#[derive(Debug)]
pub(super) struct FairShare {
    machine: Capacity,
    people: BTreeMap<Person, Usage>,
    updated_ms: u64,
    round_ms: u64,
}

impl Usage {
    fn width(&self, machine: Capacity) -> f64 {
        let reported = width(self.held.saturating_add(self.held_elsewhere), machine);
        reported.min(width(self.held, machine) + ELSEWHERE_WIDTH_MAX)
    }
}

impl FairShare {
    pub(super) const fn new(machine: Capacity) -> Self {
        Self {
            machine,
            people: BTreeMap::new(),
            updated_ms: 0,
            round_ms: ROUND_MIN_MS,
        }
    }

    /// Returns the length of the longest recent job, which is about the time that it takes to empty
    /// the machine.
    pub(super) const fn round_ms(&self) -> u64 {
        self.round_ms
    }

    pub(super) fn on_job_ended(&mut self, length_ms: u64) {
        let decayed_ms = self
            .round_ms
            .saturating_sub(self.round_ms / ROUND_MEMORY_JOBS);
        self.round_ms = decayed_ms.max(length_ms).clamp(ROUND_MIN_MS, ROUND_MAX_MS);
    }

    /// Accounts for the time until `now_ms`, during which the people `waiting` wanted more.
    pub(super) fn advance(&mut self, now_ms: u64, waiting: impl Iterator<Item = Person>) {
        let Some(elapsed_ms @ 1..) = now_ms.checked_sub(self.updated_ms) else {
            return;
        };
        self.updated_ms = now_ms;

        let memory_ms = MEMORY_ROUNDS * self.round_ms as f64;
        let decay = (-(elapsed_ms as f64) / memory_ms).exp();
        let mut served_ms = 0.0;
        for usage in self.people.values_mut() {
            let used_ms = usage.width(self.machine) * memory_ms * (1.0 - decay);
            usage.lead_ms = usage.lead_ms * decay + used_ms;
            served_ms += used_ms;
        }

        // The baseline moves no faster than work is done, so that a brief absence does not cost a
        // person's credit.
        let leads_ms =
            waiting.map(|person| self.people.get(&person).map_or(0.0, |usage| usage.lead_ms));
        let baseline_ms = leads_ms.fold(served_ms, f64::min);
        self.people.retain(|_, usage| {
            usage.lead_ms = (usage.lead_ms - baseline_ms).max(0.0);
            usage.lead_ms >= 1.0 || usage.width(self.machine) > 0.0
        });
    }

    pub(super) fn exchange(&mut self, person: Person, released: Capacity, taken: Capacity) {
        let usage = self.people.entry(person).or_default();
        usage.held = usage.held.saturating_sub(released).saturating_add(taken);
    }

    /// Charges a person as if they had held `amount` for `time_ms`.
    pub(super) fn charge(&mut self, person: Person, amount: Capacity, time_ms: u64) {
        self.people.entry(person).or_default().lead_ms +=
            width(amount, self.machine) * time_ms as f64;
    }

    pub(super) fn set_elsewhere(&mut self, held: impl Iterator<Item = (Person, Capacity)>) {
        for usage in self.people.values_mut() {
            usage.held_elsewhere = Capacity::default();
        }
        for (person, amount) in held {
            let usage = self.people.entry(person).or_default();
            usage.held_elsewhere = usage.held_elsewhere.saturating_add(amount);
        }
    }

    /// Returns a person's expected lead, in rounds of this whole machine. The lowest rank goes
    /// first.
    pub(super) fn rank(&self, person: Person) -> f64 {
        let Some(usage) = self.people.get(&person) else {
            return 0.0;
        };
        usage.lead_ms / self.round_ms as f64 + LOOKAHEAD_ROUNDS * usage.width(self.machine)
    }
}

/// Returns the dominant share: the largest share that `amount` is of any resource that the machine
/// has.
pub(super) fn width(amount: Capacity, machine: Capacity) -> f64 {
    let share = |amount: u64, total: u64| {
        if total == 0 {
            0.0
        } else {
            amount as f64 / total as f64
        }
    };
    let cpus = share(amount.cpus.into(), machine.cpus.into());
    let memory = share(amount.memory_bytes, machine.memory_bytes);
    let gpus = share(amount.gpus.into(), machine.gpus.into());
    cpus.max(memory).max(gpus)
}
