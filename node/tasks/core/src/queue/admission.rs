//! Chooses the next job. The parent module describes the policy, and `tests::simulation` measures it.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::fair_share::width;
use super::{Entry, Precedence, Queue, Room, Stage, Ticket};
use crate::person::Person;

/// A job's person may lead by what the job would use in this time, and still go first.
const WIDTH_BONUS_ROUNDS: f64 = 2.0;
/// Resources are held for a blocked job once its person lags by what the missing resources could do in this time.
const LAG_ROUNDS: f64 = 2.0;
/// A job is overdue after no job like it has started for this long.
const PATIENCE_ROUNDS: f64 = 7.0;
/// Starts on other hosts keep a reservation from becoming overdue for at most this long.
const POSTPONEMENT_ROUNDS: f64 = 12.0;
/// After an overdue job starts, its person's other jobs wait this much longer, times its width. Otherwise many
/// slightly different jobs would all become overdue, and bypass the fair order.
const OVERDUE_COST_ROUNDS: f64 = 6.0;
/// Scores are compared in parts per billion.
const PPB: f64 = 1e9;

/// A job that has its turn, but does not fit.
struct Blocked {
    ticket: Ticket,
    entry: Entry,
    /// Within its priority class, people up to this rank may overtake it.
    rank_max: f64,
}

impl Queue {
    /// Starts or resumes the next job that may run, or grants the next reservation. Returns its ticket.
    pub fn admit(&mut self, now_ms: u64) -> Option<Ticket> {
        let mut free = self.room_beside(|_| true);
        if free.machine.cpus == 0 {
            return None;
        }
        self.advance(now_ms);
        // One blocked job per person is enough. A backlog that waits for a GPU must not hold every core.
        let mut blocked = BTreeMap::<Person, Blocked>::new();
        for (ticket, entry) in self.in_order(now_ms) {
            let claim = entry.claim;
            if entry.stage == Stage::Running {
                free = self.without_successor(free, &entry);
            } else if !free.fits(&entry) {
                let Some(job) = self.block(ticket, free, now_ms) else { continue };
                if blocked.get(&claim.person).is_none_or(|other| job.rank_max < other.rank_max) {
                    blocked.insert(claim.person, job);
                }
            } else if self.may_overtake(&entry, free, &blocked, now_ms) {
                self.start(ticket, &entry, now_ms);
                return Some(ticket);
            }
        }
        None
    }

    /// Returns the jobs that want to run and would fit on the idle host, and the fresh grants, best first.
    fn in_order(&self, now_ms: u64) -> Vec<(Ticket, Entry)> {
        let mut jobs = Vec::new();
        let mut class_ranks = BTreeMap::new();
        for (ticket, entry) in &self.entries {
            if (entry.wants_to_run() || entry.expects_successor(now_ms)) && self.total.fits(entry) {
                class_ranks.entry(entry.class()).or_insert_with(|| entry.aged_priority(now_ms));
                jobs.push((*ticket, *entry));
            }
        }
        jobs.sort_by_cached_key(|(ticket, entry)| {
            let class_rank = Reverse(class_ranks.get(&entry.class()));
            let overdue_since_ms = self.overdue_since_ms(entry, now_ms).unwrap_or(u64::MAX);
            let bonus_width = if entry.is_newcomer { 1.0 } else { width(entry.claim.needs, self.total.machine) };
            let bonus = WIDTH_BONUS_ROUNDS * bonus_width;
            let score_ppb = ((self.shares.rank(entry.claim.person) - bonus) * PPB) as i64;
            (entry.precedence, class_rank, overdue_since_ms, score_ppb, !entry.is_newcomer, *ticket)
        });
        jobs
    }

    /// Notes that a job does not fit. Returns `None` while holding resources for it would be premature.
    fn block(&mut self, ticket: Ticket, free: Room, now_ms: u64) -> Option<Blocked> {
        let entry = self.entries.get_mut(&ticket)?;
        let blocked_at = *entry.blocked_at.get_or_insert(self.starts);
        let entry = *entry;
        let is_urgent = entry.precedence != Precedence::Ordinary || self.overdue_since_ms(&entry, now_ms).is_some();
        let shortfall = width(free.shortfall(&entry), self.total.machine);
        let tolerated_rank = self.shares.rank(entry.claim.person) + LAG_ROUNDS * shortfall;
        let rank_max = if is_urgent { f64::NEG_INFINITY } else { tolerated_rank };
        // A job without cores may keep its memory for any time, so waiting for that memory would stall the queue.
        let is_blocker = |other: &Entry| other.start < blocked_at || other.stage != Stage::Running;
        self.room_beside(is_blocker).fits(&entry).then_some(Blocked { ticket, entry, rank_max })
    }

    /// Returns whether a job fits beside what is held for the jobs ahead of it.
    fn may_overtake(&mut self, entry: &Entry, free: Room, blocked: &BTreeMap<Person, Blocked>, now_ms: u64) -> bool {
        let rank = self.shares.rank(entry.claim.person);
        let mut room = free.without(self.promised(entry), entry.claim.is_foreign);
        for job in blocked.values().filter(|job| rank > job.rank_max || job.entry.class() != entry.class()) {
            room = room.without(job.entry.missing(), job.entry.claim.is_foreign);
            if !room.fits(entry) {
                self.entries.entry(job.ticket).and_modify(|it| _ = it.holding_since_ms.get_or_insert(now_ms));
                return false;
            }
        }
        room.fits(entry)
    }

    fn start(&mut self, ticket: Ticket, entry: &Entry, now_ms: u64) {
        let cost_ms = self.rounds_ms(OVERDUE_COST_ROUNDS * width(entry.claim.needs, self.total.machine));
        let was_overdue = self.overdue_since_ms(entry, now_ms).is_some();
        for other in self.entries.values_mut().filter(|other| other.claim.person == entry.claim.person) {
            if other.claim.needs == entry.claim.needs {
                other.served_ms = other.served_ms.max(now_ms);
            } else if was_overdue {
                other.served_ms = other.served_ms.saturating_add(cost_ms);
            }
        }
        self.set_stage(ticket, Stage::Running, now_ms);
        if let Some(started) = self.entries.get_mut(&ticket) {
            started.start = self.starts;
            started.started_ms = now_ms;
        }
        self.starts = self.starts.saturating_add(1);
    }

    fn overdue_since_ms(&self, entry: &Entry, now_ms: u64) -> Option<u64> {
        let latest_ms = entry.served_ms.saturating_add(self.rounds_ms(POSTPONEMENT_ROUNDS));
        let served_ms = entry.served_elsewhere_ms.clamp(entry.served_ms, latest_ms);
        let due_ms = served_ms.saturating_add(self.rounds_ms(PATIENCE_ROUNDS));
        (due_ms <= now_ms).then_some(due_ms)
    }

    fn rounds_ms(&self, rounds: f64) -> u64 {
        (rounds * self.shares.round_ms() as f64) as u64
    }
}
