//! Scores a cascade against the test harness's ground truth, without any I/O. An agent that never
//! releases counts as a miss.

use std::collections::BTreeMap;

use mesh30k_api::harness::ReleaseRow;
use mesh30k_arrival_core::event::{MissCause, Strategy, miss_cause};
use mesh30k_ledger::types::{AgentClass, AgentId};

/// Largest distance from the target time that still counts as on time, in microseconds.
pub const WINDOW_US: i64 = 10_000;

/// Release errors of a group of agents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Number of enrolled agents. This is the denominator for all rates.
    pub enrolled: u64,
    /// Release errors (actual release time minus target time), in microseconds. There is one entry
    /// per agent that released.
    pub errors_us: Vec<i64>,
}

impl Tally {
    /// Returns the number of agents that released within `ms` milliseconds of T.
    pub fn within(&self, ms: u64) -> u64 {
        self.errors_us
            .iter()
            .filter(|error| error.unsigned_abs() <= ms.saturating_mul(1_000))
            .count() as u64
    }

    /// Returns the number of agents that never released.
    pub fn missing(&self) -> u64 {
        self.enrolled.saturating_sub(self.errors_us.len() as u64)
    }

    /// Returns the median absolute error of all enrolled agents. A missing release counts as
    /// infinite; if the median is infinite, returns `None`.
    pub fn median_abs_us(&self) -> Option<u64> {
        let mut sorted: Vec<u64> = self
            .errors_us
            .iter()
            .map(|error| error.unsigned_abs())
            .collect();
        sorted.sort_unstable();
        let middle = self.enrolled.max(sorted.len() as u64).checked_sub(1)? / 2;
        sorted.get(usize::try_from(middle).ok()?).copied()
    }

    /// Adds the agents of another group.
    pub fn add(&mut self, other: &Self) {
        self.enrolled += other.enrolled;
        self.errors_us.extend(&other.errors_us);
    }
}

/// The ground-truth score of one or more cascades.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Score {
    /// All agents together.
    pub total: Tally,
    pub classes: BTreeMap<AgentClass, Tally>,
    /// Maps each cause to the number of agents that missed the ±10 ms window.
    pub causes: BTreeMap<MissCause, u64>,
}

impl Score {
    /// Scores a cascade. `enrolled` and `conflicts` come from the mesh's summary, and `by_class`
    /// from the registry.
    pub fn of(
        enrolled: u64,
        conflicts: u64,
        by_class: &BTreeMap<AgentClass, u64>,
        rows: &[ReleaseRow],
    ) -> Self {
        // If both an agent and its standby released the same work, count only the earlier release.
        let mut first: BTreeMap<AgentId, &ReleaseRow> = BTreeMap::new();
        for row in rows {
            let earliest = first.entry(row.agent).or_insert(row);
            if row.error_us < earliest.error_us {
                *earliest = row;
            }
        }

        let tally = |enrolled| Tally {
            enrolled,
            errors_us: Vec::new(),
        };
        let mut score = Self {
            total: tally(enrolled),
            ..Self::default()
        };
        score.classes = by_class
            .iter()
            .map(|(class, count)| (*class, tally(*count)))
            .collect();

        for row in first.into_values() {
            score.total.errors_us.push(row.error_us);
            score
                .classes
                .entry(row.class)
                .or_default()
                .errors_us
                .push(row.error_us);
            if let Some(cause) = miss_cause(
                Strategy::Hold,
                false,
                row.armed_us,
                (Some(row.error_us), row.clock_error_us),
                WINDOW_US,
            ) {
                *score.causes.entry(cause).or_default() += 1;
            }
        }

        let missing = score.total.missing();
        let in_conflict = conflicts.min(missing);
        for (cause, count) in [
            (MissCause::Conflict, in_conflict),
            (MissCause::Silent, missing - in_conflict),
        ] {
            if count > 0 {
                *score.causes.entry(cause).or_default() += count;
            }
        }
        score
    }

    /// Adds the score of another cascade.
    pub fn add(&mut self, other: &Self) {
        self.total.add(&other.total);
        for (class, tally) in &other.classes {
            self.classes.entry(*class).or_default().add(tally);
        }
        for (cause, count) in &other.causes {
            *self.causes.entry(*cause).or_default() += count;
        }
    }
}

/// Describes a miss cause. The text completes a sentence that starts with a number of agents.
pub const fn describe(cause: MissCause) -> &'static str {
    match cause {
        MissCause::LeadTooShort => "were not ready by T (lead time too short for their delay)",
        MissCause::ClockError => {
            "had an inaccurate clock estimate (usually an asymmetric network path)"
        }
        MissCause::WokenLate => "had the right target time, but their host's timer fired late",
        MissCause::DelaySpread => "had a delay that differed from the predicted median",
        MissCause::Conflict => "reported a conflict",
        MissCause::Silent => "never acted",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(agent: u64, class: AgentClass, error_us: i64, armed_us: i64) -> ReleaseRow {
        ReleaseRow {
            agent: AgentId(agent),
            class,
            error_us,
            armed_us: Some(armed_us),
            clock_error_us: None,
            turnaround_us: None,
        }
    }

    #[test]
    fn missing_release_is_miss_and_raises_median() {
        let by_class = BTreeMap::from([(AgentClass::A, 3), (AgentClass::D, 2)]);
        let rows = [
            row(1, AgentClass::A, -4_000, -900_000),
            row(2, AgentClass::A, 9_000, -900_000),
            row(3, AgentClass::D, 40_000, 39_000),
        ];
        let score = Score::of(5, 1, &by_class, &rows);
        assert_eq!(
            [
                score.total.within(5),
                score.total.within(10),
                score.total.within(50)
            ],
            [1, 2, 3]
        );
        assert_eq!(score.total.median_abs_us(), Some(40_000));
        let causes = BTreeMap::from([
            (MissCause::LeadTooShort, 1),
            (MissCause::Conflict, 1),
            (MissCause::Silent, 1),
        ]);
        assert_eq!(score.causes, causes);
        assert_eq!(score.classes[&AgentClass::D].missing(), 1);
    }

    #[test]
    fn hits_and_misses_sum_to_enrolled() {
        let rows: Vec<ReleaseRow> = (0..500)
            .map(|agent| row(agent, AgentClass::B, agent as i64 * 50 - 9_000, -1))
            .collect();
        let score = Score::of(600, 7, &BTreeMap::from([(AgentClass::B, 600)]), &rows);
        assert_eq!(
            score.total.within(10) + score.causes.values().sum::<u64>(),
            600
        );
    }

    #[test]
    fn duplicate_release_counts_earliest_only() {
        let rows = [
            row(1, AgentClass::A, 30_000, -1),
            row(1, AgentClass::A, 100, -1),
            row(2, AgentClass::A, -30_000, -1),
            row(2, AgentClass::A, 100, -1),
        ];
        let score = Score::of(2, 0, &BTreeMap::from([(AgentClass::A, 2)]), &rows);
        assert_eq!(
            (score.total.errors_us.len(), score.total.within(10)),
            (2, 1),
            "an early one is not made good"
        );
    }

    #[test]
    fn median_is_none_if_most_never_release() {
        let tally = Tally {
            enrolled: 10,
            errors_us: vec![0; 4],
        };
        assert_eq!(tally.median_abs_us(), None);
        assert_eq!(Tally::default().median_abs_us(), None);
    }
}
