//! Chooses the next job. The parent module describes the policy, and `tests::simulation` measures
//! it.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::fair_share::width;
use super::{Entry, Kind, Precedence, Queue, Room, Stage, Ticket};
use crate::users::person::Person;

/// Bonus for wide jobs, in rounds. A job may go first even if its person leads by as much as the
/// job would use in this time.
const WIDTH_BONUS_ROUNDS: f64 = 2.0;
/// Resources are held for a blocked job once its person lags behind the overtaker by more than this
/// many rounds, multiplied by the width of the resources that the job lacks.
const LAG_ROUNDS: f64 = 2.0;
/// A job is overdue once no job of the same person and size has started for this many rounds.
const PATIENCE_ROUNDS: f64 = 7.0;
/// Starts on other hosts keep a reservation from becoming overdue for at most this long.
const POSTPONEMENT_ROUNDS: f64 = 12.0;
/// After an overdue job starts, its person's other jobs wait this much longer, times its width.
/// Otherwise many slightly different jobs would all become overdue, and bypass the fair order.
const OVERDUE_COST_ROUNDS: f64 = 6.0;
/// Scores are compared in parts per billion.
const PPB: f64 = 1e9;

/// A job that is next in the fair order, but does not fit.
struct Blocked {
    ticket: Ticket,
    entry: Entry,
    /// Within its priority class, people up to this rank may overtake it.
    rank_max: f64,
    /// The resources that will be free when the job starts.
    later: Room,
}

impl Queue {
    /// Starts or resumes the next job that may run, or grants the next reservation or model.
    /// Returns its ticket.
    pub fn admit(&mut self, now_ms: u64) -> Option<Ticket> {
        let mut free = Room {
            gpus: self.gpus(),
            ..self.room_beside(|_, _| true)
        };

        // Without a free core, only a model can start.
        let has_cores = free.machine.cpus > 0;
        if !has_cores
            && !self
                .entries
                .values()
                .any(|entry| entry.kind == Kind::Model && entry.wants_to_run())
        {
            self.line.clear();
            return None;
        }

        self.advance(now_ms);

        // The line holds the waiters that only models keep from starting.
        let mut spare = self.room_without_models();
        self.line.retain(|ticket| {
            self.entries
                .get(ticket)
                .is_some_and(|it| it.wants_to_run() && spare.fits(it))
        });

        let mut line = Vec::<Blocked>::new();
        // One blocked job per person is enough. A backlog that waits for a GPU must not hold every
        // core.
        let mut blocked = BTreeMap::<Person, Blocked>::new();

        let priority_min = self.displacing_priority_milli();
        for (ticket, entry) in self.in_order(now_ms) {
            let person = entry.claim.person;
            let is_model = entry.kind == Kind::Model;
            let must_leave_room = entry.class() < priority_min || entry.displacer.is_some();
            if !is_model && (!has_cores || must_leave_room) {
                continue;
            }

            if entry.stage == Stage::Running {
                free = self.without_successor(free, &entry);
                spare = self.without_successor(spare, &entry);
                continue;
            }

            // A model may use the resources that are held for a blocked job, because it is unloaded
            // when that job needs them.
            let ahead = blocked.values().filter(|_| !is_model);
            if let Some(room) =
                self.room_to_overtake(&entry, &free, line.iter().chain(ahead.clone()), now_ms)
            {
                self.start(ticket, &entry, &room, now_ms);
                return Some(ticket);
            }

            // The entry cannot start now. It joins the line if unloading the models would let it
            // start. Otherwise, resources are held for it.
            let has_place = line
                .iter()
                .any(|waiter| waiter.entry.claim.person == person);
            if !has_place
                && self
                    .room_to_overtake(&entry, &spare, ahead, now_ms)
                    .is_some()
            {
                line.push(Blocked {
                    ticket,
                    entry,
                    rank_max: f64::NEG_INFINITY,
                    later: spare.clone(),
                });
            } else if !free.fits(&entry)
                && let Some(job) = self.block(ticket, &free, now_ms)
                && blocked
                    .get(&person)
                    .is_none_or(|other| job.rank_max < other.rank_max)
            {
                blocked.insert(person, job);
            }
        }

        self.line = line.iter().map(|waiter| waiter.ticket).collect();
        None
    }

    /// Returns the jobs that want to run and would fit on the idle host, and the fresh grants, best
    /// first.
    pub(super) fn in_order(&self, now_ms: u64) -> Vec<(Ticket, Entry)> {
        let idle = self.idle_room();
        let mut jobs = Vec::new();
        let mut class_ranks = BTreeMap::new();
        for (ticket, entry) in &self.entries {
            if (entry.wants_to_run() || entry.expects_successor(now_ms)) && idle.fits(entry) {
                class_ranks
                    .entry(entry.class())
                    .or_insert_with(|| entry.aged_priority());
                jobs.push((*ticket, *entry));
            }
        }

        jobs.sort_by_cached_key(|(ticket, entry)| {
            let place = self
                .line
                .iter()
                .position(|waiter| waiter == ticket)
                .unwrap_or(usize::MAX);
            let class_rank = Reverse(class_ranks.get(&entry.class()));
            let overdue_since_ms = self.overdue_since_ms(entry, now_ms).unwrap_or(u64::MAX);
            let bonus_width = if entry.is_newcomer {
                1.0
            } else {
                width(entry.claim.needs, self.machine)
            };
            let bonus = WIDTH_BONUS_ROUNDS * bonus_width;
            let score_ppb = ((self.shares.rank(entry.claim.person) - bonus) * PPB) as i64;
            // A model that has given way must queue behind the waiter, whatever its purpose.
            let is_last = entry.claim.priority.purpose.is_below_default() && place == usize::MAX;

            (
                is_last,
                entry.precedence,
                place,
                class_rank,
                overdue_since_ms,
                score_ppb,
                !entry.is_newcomer,
                *ticket,
            )
        });
        jobs
    }

    /// Notes that a job does not fit. Returns `None` while holding resources for it would be
    /// premature.
    fn block(&mut self, ticket: Ticket, free: &Room, now_ms: u64) -> Option<Blocked> {
        let entry = self.entries.get_mut(&ticket)?;
        let blocked_at = *entry.blocked_at.get_or_insert(self.starts);
        let entry = *entry;

        let is_urgent = entry.precedence != Precedence::Ordinary
            || self.overdue_since_ms(&entry, now_ms).is_some();
        let shortfall = width(free.shortfall(&entry), self.machine);
        let tolerated_rank = self.shares.rank(entry.claim.person) + LAG_ROUNDS * shortfall;
        let rank_max = if is_urgent {
            f64::NEG_INFINITY
        } else {
            tolerated_rank
        };

        // A job without cores may keep its memory for any time, so waiting for that memory would
        // stall the queue.
        let is_blocker = |other: &Entry| other.start < blocked_at || other.stage != Stage::Running;
        let later = self.room_beside(|_, other| other.kind != Kind::Model && is_blocker(other));
        later.fits(&entry).then_some(Blocked {
            ticket,
            entry,
            rank_max,
            later,
        })
    }

    /// Backfill: returns what is left of `free` after holding resources for the blocked jobs
    /// `ahead`, or `None` if `entry` does not fit into that. In that case, notes since when
    /// resources have been held idle for the blocked job.
    fn room_to_overtake<'a>(
        &mut self,
        entry: &Entry,
        free: &Room,
        ahead: impl Iterator<Item = &'a Blocked>,
        now_ms: u64,
    ) -> Option<Room> {
        if !free.fits(entry) {
            return None;
        }
        let rank = self.shares.rank(entry.claim.person);
        let mut room = self.without_promised(free.clone(), entry);
        for job in ahead.filter(|job| rank > job.rank_max || job.entry.class() != entry.class()) {
            room = room.without(&job.entry, &job.later);
            if !room.fits(entry) {
                self.entries
                    .entry(job.ticket)
                    .and_modify(|it| _ = it.holding_since_ms.get_or_insert(now_ms));
                return None;
            }
        }
        room.fits(entry).then_some(room)
    }

    fn start(&mut self, ticket: Ticket, entry: &Entry, room: &Room, now_ms: u64) {
        let need = entry.missing_gpus();
        for index in room.choose_gpus(need, room) {
            if let Some(card) = self.cards.get_mut(index) {
                card.take(ticket, need, now_ms);
            }
        }

        // A start delays the time at which the person's other jobs become overdue.
        let cost_ms = self.rounds_ms(OVERDUE_COST_ROUNDS * width(entry.claim.needs, self.machine));
        let was_overdue = self.overdue_since_ms(entry, now_ms).is_some();
        for other in self
            .entries
            .values_mut()
            .filter(|other| other.claim.person == entry.claim.person)
        {
            if other.is_like(entry) {
                other.served_ms = other.served_ms.max(now_ms);
            } else if was_overdue {
                other.served_ms = other.served_ms.saturating_add(cost_ms);
            }
        }

        if entry.kind == Kind::Job && entry.stage == Stage::Waiting {
            self.age_classes_below(entry);
        }

        let stage = if entry.kind == Kind::Model {
            Stage::Parked
        } else {
            Stage::Running
        };
        self.set_stage(ticket, stage, now_ms);
        if let Some(started) = self.entries.get_mut(&ticket) {
            started.start = self.starts;
            started.started_ms = now_ms;
        }
        self.starts = self.starts.saturating_add(1);
    }

    fn age_classes_below(&mut self, started: &Entry) {
        let started_width = width(started.claim.needs, self.machine);
        for other in self.entries.values_mut() {
            if other.wants_to_run() && other.class() < started.class() {
                other.overtaken_width += started_width;
            }
        }
    }

    fn overdue_since_ms(&self, entry: &Entry, now_ms: u64) -> Option<u64> {
        let latest_ms = entry
            .served_ms
            .saturating_add(self.rounds_ms(POSTPONEMENT_ROUNDS));
        let served_ms = entry.served_elsewhere_ms.clamp(entry.served_ms, latest_ms);
        let due_ms = served_ms.saturating_add(self.rounds_ms(PATIENCE_ROUNDS));
        (due_ms <= now_ms).then_some(due_ms)
    }

    fn rounds_ms(&self, rounds: f64) -> u64 {
        (rounds * self.shares.round_ms() as f64) as u64
    }
}
