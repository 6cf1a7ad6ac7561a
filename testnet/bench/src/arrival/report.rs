//! Benchmark results: individual runs and their medians.

use std::path::Path;

use mesh30k_arrival_core::delay::{ERROR_EDGES_US, ErrorHistogram};
use mesh30k_sim::StrategyKind;
use mesh30k_sim::{CascadeReport, Counts, Latency, Scenario, StrategyReport};
use serde::Serialize;

use super::BenchError;
use super::calibration::{CalibrationPoint, curve};
use super::cases::{ArrivalBench, Case};
use super::goals::{Goal, goals};
use super::median::median;
use super::runner::Results;

/// The results of an arrival benchmark.
#[derive(Debug, Serialize)]
pub struct ArrivalReport {
    /// The command line that reproduces this report.
    pub command: String,
    pub agents: u32,
    /// Number of events per run.
    pub waves: u32,
    /// The seed of each run.
    pub seeds: Vec<u64>,
    /// Upper edges of the buckets in `errors`. Bucket 1 covers the time from T to the first edge,
    /// and bucket -1 covers the same length of time before T.
    pub error_edges_us: Vec<i64>,
    /// One row per scenario and strategy, grouped by scenario.
    pub rows: Vec<Row>,
    /// Calibration results for each target probability.
    pub calibration: Vec<CalibrationPoint>,
    /// Latency of immediate cascades; null if they were skipped.
    pub cascades: Option<CascadeRuns>,
    /// All goals and whether each is met.
    pub goals: Vec<Goal>,
}

/// The results of one strategy in one scenario.
#[derive(Debug, Serialize)]
pub struct Row {
    pub scenario: Scenario,
    pub strategy: StrategyKind,
    /// Target probability that an agent has finished its work by the target time T.
    pub target_p: f64,
    /// Medians over the runs.
    pub median: Medians,
    pub runs: Vec<Run>,
}

/// One run of one strategy.
#[derive(Debug, Serialize)]
pub struct Run {
    pub seed: u64,
    /// The simulator's report.
    #[serde(flatten)]
    pub report: StrategyReport,
}

/// Medians over the runs. Unless noted otherwise, each fraction is relative to the number of agents
/// enrolled at dispatch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Medians {
    /// Fraction of agents that released within 2 ms of the target time T.
    pub within_2ms: f64,
    pub within_5ms: f64,
    pub within_10ms: f64,
    pub within_50ms: f64,
    pub within_250ms: f64,
    /// Median absolute error; null if too many agents never released.
    pub median_abs_us: Option<f64>,
    /// Width of the shortest interval that contains the release times of 95 % of the enrolled
    /// agents.
    pub width95_us: Option<f64>,
    /// Fraction of agents that had finished their work by the target time.
    pub armed_by_t: f64,
    /// Mean time for which a result was held before release.
    pub mean_hold_ms: f64,
    /// Mean number of standbys used per enrolled agent.
    pub duplicates: f64,
    /// Fraction of enrolled agents that the orchestrator's final summary reports as released.
    pub acked: f64,
    /// Like `acked`, but relative to the number of agents that actually released.
    pub acked_of_released: f64,
    /// Lower bound on `within_10ms`, computed from the mesh's own measurements and error bounds.
    pub proved: f64,
    /// The mesh's own estimate of `within_10ms`.
    pub estimated: f64,
    /// Upper bound on `within_10ms`, computed from the mesh's own measurements and error bounds.
    pub possible: f64,
    /// Observed on-time rate, for calibration. It covers only agents that were given enough time to
    /// meet the target probability. Null if there were none.
    pub kept: Option<f64>,
    /// `within_10ms` for the first five events after the midpoint of the run. The slowdown scenario
    /// slows agents down at that point.
    pub after_change_10ms: f64,
    /// `within_50ms` for the first five events after the midpoint of the run.
    pub after_change_50ms: f64,
}

/// Latency of immediate cascades. Each quantile is the median over the runs.
#[derive(Debug, Serialize)]
pub struct CascadeRuns {
    /// Latency from the orchestrator to an agent.
    pub delivery: Latency,
    /// Round-trip latency, excluding time spent waiting for other agents.
    pub round_trip: Latency,
    /// Time until the orchestrator's first summary.
    pub folded: Latency,
    pub runs: Vec<CascadeReport>,
}

impl ArrivalReport {
    pub(super) fn new(
        bench: &ArrivalBench,
        folder: &Path,
        results: &Results,
    ) -> Result<Self, BenchError> {
        let out = folder
            .file_name()
            .map_or_else(|| "DIR".into(), |name| name.to_string_lossy());

        let mut rows = Vec::new();
        for scenario in bench.scenarios.iter().copied() {
            for kind in bench.strategies.iter().copied() {
                rows.push(row(bench, results, scenario, kind)?);
            }
        }

        let mut report = Self {
            command: bench.command(&out),
            agents: bench.base.agents,
            waves: bench.base.waves,
            seeds: bench.seeds(),
            error_edges_us: ERROR_EDGES_US.to_vec(),
            rows,
            calibration: curve(bench, results),
            cascades: CascadeRuns::of(results),
            goals: Vec::new(),
        };
        report.goals = goals(&report);
        Ok(report)
    }

    /// Returns the scenarios in the requested order.
    pub fn scenarios(&self) -> Vec<Scenario> {
        let mut scenarios: Vec<Scenario> = self.rows.iter().map(|row| row.scenario).collect();
        scenarios.dedup();
        scenarios
    }

    /// Returns the results of one strategy in one scenario.
    pub fn row(&self, scenario: Scenario, strategy: StrategyKind) -> Option<&Row> {
        self.rows
            .iter()
            .find(|row| row.scenario == scenario && row.strategy == strategy)
    }

    /// Returns all invariant violations, each prefixed with its run.
    pub fn violations(&self) -> Vec<String> {
        let of_run = |row: &Row, run: &Run| -> Vec<String> {
            let place = format!("{} seed {} {}", row.scenario, run.seed, row.strategy);
            run.report
                .violations
                .iter()
                .map(|breach| format!("{place}: {breach}"))
                .collect()
        };
        self.rows
            .iter()
            .flat_map(|row| row.runs.iter().flat_map(move |run| of_run(row, run)))
            .collect()
    }
}

impl Row {
    /// Returns the histogram of actual release errors, merged over all runs.
    pub fn errors(&self) -> ErrorHistogram {
        let mut errors = ErrorHistogram::new();
        for run in &self.runs {
            errors.merge(&run.report.errors);
        }
        errors
    }

    /// Returns the number of enrolled agents, summed over all events and runs.
    pub fn enrolled(&self) -> u64 {
        self.runs.iter().map(|run| run.report.counts.enrolled).sum()
    }
}

fn row(
    bench: &ArrivalBench,
    results: &Results,
    scenario: Scenario,
    kind: StrategyKind,
) -> Result<Row, BenchError> {
    let mut runs = Vec::new();
    for seed in bench.seeds() {
        let name = Case::Arrival {
            scenario,
            seed,
            kind,
            target_p: None,
        }
        .to_string();
        let report = results
            .arrivals
            .get(&name)
            .cloned()
            .ok_or(BenchError::Lost(name))?;
        runs.push(Run { seed, report });
    }
    let target_p = runs.first().map_or(0.0, |run| run.report.target_p);
    let reports: Vec<&StrategyReport> = runs.iter().map(|run| &run.report).collect();
    Ok(Row {
        scenario,
        strategy: kind,
        target_p,
        median: Medians::of(&reports),
        runs,
    })
}

/// Returns `part / whole`, or zero if `whole` is zero.
fn share(part: u64, whole: u64) -> f64 {
    if whole == 0 {
        0.0
    } else {
        part as f64 / whole as f64
    }
}

impl Medians {
    /// Computes the medians of these runs.
    pub(super) fn of(reports: &[&StrategyReport]) -> Self {
        let middle =
            |value: &dyn Fn(&StrategyReport) -> f64| median(reports.iter().map(|r| value(r)));
        let share_of = |part: &dyn Fn(&Counts) -> u64| {
            middle(&|r| share(part(&r.counts), r.counts.enrolled)).unwrap_or_default()
        };
        let of_enrolled = |part: &dyn Fn(&StrategyReport) -> u64| {
            middle(&|r| share(part(r), r.counts.enrolled)).unwrap_or_default()
        };
        let after = |part: &dyn Fn(&Counts) -> u64| {
            middle(&|r| share(part(&r.after_change()), r.after_change().enrolled))
                .unwrap_or_default()
        };
        let or_worst = |us: Option<i64>| us.map_or(f64::INFINITY, |us| us as f64);

        let promised = reports.iter().any(|r| r.counts.promised > 0);
        Self {
            within_2ms: share_of(&|c| c.within_2ms),
            within_5ms: share_of(&|c| c.within_5ms),
            within_10ms: share_of(&|c| c.within_10ms),
            within_50ms: share_of(&|c| c.within_50ms),
            within_250ms: share_of(&|c| c.within_250ms),
            median_abs_us: middle(&|r| or_worst(r.median_abs_us)),
            width95_us: middle(&|r| or_worst(r.width95_us)),
            armed_by_t: share_of(&|c| c.armed_by_t),
            mean_hold_ms: middle(&|r| r.mean_hold_ms).unwrap_or_default(),
            duplicates: of_enrolled(&|r| r.duplicates),
            acked: of_enrolled(&|r| r.acked),
            acked_of_released: middle(&|r| share(r.acked, r.counts.released)).unwrap_or_default(),
            proved: of_enrolled(&|r| r.proved),
            estimated: of_enrolled(&|r| r.estimated),
            possible: of_enrolled(&|r| r.possible),
            kept: if promised {
                middle(&|r| share(r.counts.kept, r.counts.promised))
            } else {
                None
            },
            after_change_10ms: after(&|c| c.within_10ms),
            after_change_50ms: after(&|c| c.within_50ms),
        }
    }
}

impl CascadeRuns {
    fn of(results: &Results) -> Option<Self> {
        let runs: Vec<CascadeReport> = results.cascades.values().cloned().collect();
        if runs.is_empty() {
            return None;
        }

        let latency = |part: &dyn Fn(&CascadeReport) -> Latency| {
            let middle = |quantile: &dyn Fn(Latency) -> Option<i64>| {
                let samples = runs
                    .iter()
                    .map(|run| quantile(part(run)).map_or(f64::INFINITY, |us| us as f64));
                median(samples).map(|us| us.ceil() as i64)
            };
            Latency {
                p50_us: middle(&|l| l.p50_us),
                p95_us: middle(&|l| l.p95_us),
                p99_us: middle(&|l| l.p99_us),
                p999_us: middle(&|l| l.p999_us),
            }
        };

        let delivery = latency(&|r| r.delivery);
        let round_trip = latency(&|r| r.round_trip);
        let folded = latency(&|r| r.folded);
        Some(Self {
            delivery,
            round_trip,
            folded,
            runs,
        })
    }
}
