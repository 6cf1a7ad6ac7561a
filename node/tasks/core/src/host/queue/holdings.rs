//! What people hold on the other hosts of a pool.
//!
//! Fairness on each host alone would make every host alternate between narrow and wide jobs, and
//! each change to wide jobs idles cores. With the others' holdings, one host can stay with wide
//! jobs while another runs narrow ones.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_types::native::Capacity;

use super::fair_share::width;
use super::{Entry, Kind, Queue, Stage};
use crate::users::person::Person;

/// Maximum number of holdings that one host reports.
pub const HOLDINGS_MAX: usize = 512;
/// Holdings are exchanged only if a round is at least this long. With shorter rounds, a report
/// would be stale before the next one arrives.
const SHARED_ROUND_MIN_MS: u64 = 120_000;
const REPORTS_PER_ROUND: u64 = 100;
const REPORT_INTERVAL_MIN_MS: u64 = 10_000;

/// One person's running jobs of one size on one host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Holding {
    pub person: Person,
    /// What one job holds.
    pub each: Capacity,
    /// What they hold together.
    pub total: Capacity,
    /// The time since the latest of them started.
    pub age_ms: u64,
}

impl Holding {
    /// Returns whether these jobs seem to come from the backlog that a reservation stands for.
    fn serves(&self, reservation: &Entry, host: Capacity) -> bool {
        let needs = reservation.claim.needs;
        // The default memory differs between hosts, so memory counts only if it determines the
        // width.
        let is_memory_bound = width(needs, host)
            > width(
                Capacity {
                    memory_bytes: 0,
                    ..needs
                },
                host,
            );
        (self.person, self.each.cpus, self.each.gpus)
            == (reservation.claim.person, needs.cpus, needs.gpus)
            && (!is_memory_bound || self.each.memory_bytes == needs.memory_bytes)
    }
}

impl Queue {
    /// Returns what runs here, for the other hosts.
    pub fn holdings(&self, now_ms: u64) -> Vec<Holding> {
        let mut holdings = BTreeMap::new();
        for entry in self
            .entries
            .values()
            .filter(|entry| entry.stage == Stage::Running && entry.kind == Kind::Job)
        {
            let person = entry.claim.person;
            let each = entry.claim.needs;
            let empty = Holding {
                person,
                each,
                total: Capacity::default(),
                age_ms: u64::MAX,
            };
            let holding = holdings
                .entry((person, each.cpus, each.memory_bytes, each.gpus))
                .or_insert(empty);
            holding.total = holding.total.saturating_add(each);
            holding.age_ms = holding.age_ms.min(now_ms.saturating_sub(entry.started_ms));
        }
        holdings.into_values().take(HOLDINGS_MAX).collect()
    }

    /// Returns how often the queue wants the other hosts' holdings, or `None` while it has no use
    /// for them.
    pub fn holdings_interval_ms(&self) -> Option<u64> {
        let round_ms = self.shares.round_ms();
        let mut waiting = self.entries.values().filter(|entry| entry.wants_to_run());
        let first = waiting.next()?;
        let has_choice = waiting.any(|other| !other.is_like(first));
        (has_choice && round_ms >= SHARED_ROUND_MIN_MS)
            .then(|| (round_ms / REPORTS_PER_ROUND).max(REPORT_INTERVAL_MIN_MS))
    }

    /// Replaces the holdings of all other hosts. False reports can delay a job only until it is
    /// overdue.
    pub fn set_elsewhere(&mut self, holdings: &[Holding], now_ms: u64) {
        self.advance(now_ms);
        self.shares.set_elsewhere(
            holdings
                .iter()
                .map(|holding| (holding.person, holding.total)),
        );
        for entry in self
            .entries
            .values_mut()
            .filter(|entry| entry.kind == Kind::Reservation)
        {
            let serving = holdings
                .iter()
                .filter(|holding| holding.serves(entry, self.machine));
            let starts_ms = serving.map(|holding| now_ms.saturating_sub(holding.age_ms));
            entry.served_elsewhere_ms = starts_ms.fold(entry.served_elsewhere_ms, u64::max);
        }
    }
}
