//! Calibration: checks that the observed on-time rate matches the target probability p.

use mesh30k_sim::Scenario;
use serde::Serialize;

use super::cases::{ArrivalBench, Case};
use super::median::median;
use super::runner::Results;

/// The result of one run at one target probability p.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct CalibrationRun {
    pub seed: u64,
    /// Number of slots that were planned to finish on time with probability p. A slot is one
    /// agent's work in one event.
    pub promised: u64,
    /// Number of `promised` slots that finished on time.
    pub kept: u64,
}

/// The results of all runs at one target probability in one scenario.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct CalibrationPoint {
    pub scenario: String,
    /// The target probability p.
    pub wanted: f64,
    /// Median over the runs of `kept / promised`; null if `promised` is zero in every run.
    pub kept: Option<f64>,
    pub runs: Vec<CalibrationRun>,
}

impl CalibrationPoint {
    /// Returns the observed fraction minus the target, in percentage points. Positive means the
    /// plans were too cautious.
    pub fn off_points(&self) -> Option<f64> {
        self.kept.map(|kept| (kept - self.wanted) * 100.0)
    }
}

/// Returns the calibration curve: one point per scenario and target probability.
pub(super) fn curve(bench: &ArrivalBench, results: &Results) -> Vec<CalibrationPoint> {
    let mut points = Vec::new();
    for scenario in bench.calibrated() {
        points.extend(
            bench
                .calibration
                .iter()
                .map(|p| point(bench, results, scenario, *p)),
        );
    }
    points
}

fn point(
    bench: &ArrivalBench,
    results: &Results,
    scenario: Scenario,
    wanted: f64,
) -> CalibrationPoint {
    let run = |seed: u64| {
        let case: Case = bench.calibration_case(scenario, seed, wanted);
        let counts = results.arrivals.get(&case.to_string())?.counts;
        Some(CalibrationRun {
            seed,
            promised: counts.promised,
            kept: counts.kept,
        })
    };

    let runs: Vec<CalibrationRun> = bench.seeds().into_iter().filter_map(run).collect();
    let shares = runs
        .iter()
        .filter(|run| run.promised > 0)
        .map(|run| run.kept as f64 / run.promised as f64);
    CalibrationPoint {
        scenario: scenario.to_string(),
        wanted,
        kept: median(shares),
        runs,
    }
}
