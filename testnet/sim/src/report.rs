//! Simulation results, measured against ground truth.

use std::collections::BTreeMap;

use mesh30k_arrival_core::delay::ErrorHistogram;
use serde::Serialize;

use crate::explain::{Cause, Miss, OMEGA_US};
use crate::strategy::StrategyKind;
use crate::tally::{Counts, Tally};

/// The results of a run, as raw counts. Rates should be computed over all agents enrolled at
/// dispatch. An agent that never releases counts as a miss.
#[derive(Debug, Serialize)]
pub struct SimReport {
    pub scenario: String,
    pub seed: u64,
    pub agents: u32,
    pub waves: u32,
    /// Hash of the ordered traces of all strategies.
    pub trace_hash: String,
    /// The results of each strategy on the same events.
    pub strategies: BTreeMap<StrategyKind, StrategyReport>,
}

/// The results of one strategy.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct StrategyReport {
    /// Counts over all events.
    #[serde(flatten)]
    pub counts: Counts,
    /// Median absolute error, in microseconds; null if more than half of the agents never released.
    pub median_abs_us: Option<i64>,
    /// Width of the shortest interval that contains the release times of 95 % of the enrolled
    /// agents, in microseconds. Null if fewer than 95 % released.
    pub width95_us: Option<i64>,
    /// Target probability that an agent has finished its work by the target time T.
    pub target_p: f64,
    /// Mean time that an agent held its result before the target time. Only agents that finished
    /// early are included.
    pub mean_hold_ms: f64,
    /// Number of standbys that duplicated another agent's work.
    pub duplicates: u64,
    /// Number of releases in the orchestrator's final summaries.
    pub acked: u64,
    /// Number of enrolled agents that were alive and present at T. Calibration uses only these.
    pub alive: u64,
    /// Number of releases that were provably on time: the estimated distance from the target time
    /// plus the clock error bound is at most 10 ms.
    pub proved: u64,
    /// Number of releases whose estimated distance from the target time is at most 10 ms.
    pub estimated: u64,
    /// Number of releases that were possibly on time: the estimated distance from the target time
    /// minus the clock error bound is at most 10 ms.
    pub possible: u64,
    /// Histogram of true release errors, with the buckets of
    /// [`mesh30k_arrival_core::delay::ERROR_EDGES_US`].
    pub errors: ErrorHistogram,
    /// Predicted number of releases within 10 ms of the target time, summed over all events.
    pub predicted_within_10ms: f64,
    /// Mean of the planner's recommended lead times, in microseconds.
    pub planned_lead_us: i64,
    /// Number of times that a cluster lead locked its calibration because of a suspected timing
    /// attack.
    pub calibration_locks: u64,
    pub classes: BTreeMap<String, Counts>,
    /// Maps each cause to its number of misses. A miss is an agent that did not release within
    /// 10 ms of the target time.
    pub misses: BTreeMap<Cause, u64>,
    pub per_wave: Vec<Counts>,
    /// Number of messages and timers processed.
    pub steps: u64,
    /// Simulated time, in seconds.
    pub mesh_s: i64,
    /// Hash of this strategy's trace.
    pub trace_hash: String,
    /// Invariant violations; empty if there were none.
    pub violations: Vec<String>,
    /// Sample misses: the first few of each cause.
    #[serde(skip)]
    pub examples: Vec<Miss>,
}

/// Number of events that `after_change` covers.
const AFTER_CHANGE: usize = 5;

impl StrategyReport {
    /// Returns the counts for the first five events after the midpoint of the run.
    /// [`crate::Scenario::Slowdown`] takes effect at that point.
    pub fn after_change(&self) -> Counts {
        let mut counts = Counts::default();
        for wave in self
            .per_wave
            .iter()
            .skip(self.per_wave.len() / 2)
            .take(AFTER_CHANGE)
        {
            counts.merge(wave);
        }
        counts
    }
}

impl SimReport {
    /// Returns the invariant violations of all strategies.
    pub fn violations(&self) -> Vec<String> {
        let of = |(kind, report): (&StrategyKind, &StrategyReport)| -> Vec<String> {
            report
                .violations
                .iter()
                .map(|breach| format!("{kind}: {breach}"))
                .collect()
        };
        self.strategies.iter().flat_map(of).collect()
    }
}

/// Statistics accumulated during a run.
#[derive(Debug, Default)]
pub(crate) struct RunStats {
    pub(crate) tally: Tally,
    pub(crate) per_wave: Vec<Counts>,
    pub(crate) misses: BTreeMap<Cause, u64>,
    pub(crate) examples: Vec<Miss>,
    pub(crate) duplicates: u64,
    pub(crate) acked: u64,
    pub(crate) alive: u64,
    pub(crate) grades: Grades,
    pub(crate) predicted: f64,
    pub(crate) planned_us: i64,
}

/// Numbers of releases that were certainly, probably and possibly on time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Grades {
    pub(crate) proved: u64,
    pub(crate) estimated: u64,
    pub(crate) possible: u64,
}

impl Grades {
    /// Counts one release. `low_us` and `high_us` bound its time, and `estimate_us` is the best
    /// estimate. All are relative to the target time.
    pub(crate) fn add(&mut self, low_us: i64, estimate_us: i64, high_us: i64) {
        let window = -OMEGA_US..=OMEGA_US;
        self.proved += u64::from(window.contains(&low_us) && window.contains(&high_us));
        self.estimated += u64::from(window.contains(&estimate_us));
        self.possible += u64::from(low_us <= OMEGA_US && high_us >= -OMEGA_US);
    }

    /// Adds the counts from the orchestrator's final summary of an event.
    pub(crate) fn add_folded(&mut self, tally: &mesh30k_arrival_core::event::Tally) {
        self.proved += u64::from(tally.proved);
        self.estimated += u64::from(tally.estimated);
        self.possible += u64::from(tally.possible);
    }
}

/// Maximum number of sample misses per cause.
const EXAMPLES_MAX: u64 = 12;

impl RunStats {
    pub(crate) fn miss(&mut self, miss: Miss) {
        let count = self.misses.entry(miss.cause).or_default();
        *count += 1;
        if *count <= EXAMPLES_MAX {
            self.examples.push(miss);
        }
    }

    pub(crate) fn report(self, target_p: f64) -> StrategyReport {
        StrategyReport {
            counts: self.tally.counts,
            median_abs_us: self.tally.median_abs_us(),
            width95_us: self.tally.width95_us(),
            target_p,
            mean_hold_ms: self.tally.mean_hold_ms(),
            duplicates: self.duplicates,
            acked: self.acked,
            alive: self.alive,
            proved: self.grades.proved,
            estimated: self.grades.estimated,
            possible: self.grades.possible,
            errors: self.tally.histogram.clone(),
            predicted_within_10ms: self.predicted,
            planned_lead_us: self.planned_us / self.per_wave.len().max(1) as i64,
            classes: self
                .tally
                .classes
                .iter()
                .map(|(class, counts)| (class.to_string(), *counts))
                .collect(),
            misses: self.misses,
            per_wave: self.per_wave,
            calibration_locks: 0,
            steps: 0,
            mesh_s: 0,
            trace_hash: String::new(),
            violations: Vec::new(),
            examples: self.examples,
        }
    }
}
