//! Runs the cases in parallel.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use mesh30k_sim::{CascadeReport, StrategyReport, run_cascades, run_with};
use parking_lot::Mutex;

use super::BenchError;
use super::cases::{ArrivalBench, Case};
use super::report::ArrivalReport;
use super::write::file_error;

/// Progress notifications from a running benchmark.
#[derive(Clone, Copy, Debug)]
pub enum Progress<'a> {
    /// The benchmark has started.
    Begins {
        /// Total number of events in all runs.
        events: u64,
        runs: usize,
    },
    /// A run has completed one more event.
    Event(&'a Case),
    /// A run has finished.
    Over {
        case: &'a Case,
        /// The run's report; `None` for a cascade run.
        report: Option<&'a StrategyReport>,
    },
}

/// Results, keyed by case name.
#[derive(Debug, Default)]
pub(super) struct Results {
    pub(super) arrivals: BTreeMap<String, StrategyReport>,
    pub(super) cascades: BTreeMap<String, CascadeReport>,
}

/// Creates the output directory `folder` and runs a benchmark. The thread count comes from
/// `bench.base`.
pub fn run_bench(
    bench: &ArrivalBench,
    folder: &Path,
    progress: &(dyn Fn(Progress<'_>) + Sync),
) -> Result<ArrivalReport, BenchError> {
    bench.check()?;
    // Fail now, and not after hours of simulation.
    fs::create_dir_all(folder).map_err(|source| file_error(folder, source))?;

    let cases = bench.cases();
    let events = cases
        .iter()
        .map(|case| u64::from(bench.config(case).waves))
        .sum();
    progress(Progress::Begins {
        events,
        runs: cases.len(),
    });

    let waiting = Mutex::new(cases.iter().rev().copied().collect::<Vec<Case>>());
    let done = Mutex::new((Results::default(), None));
    std::thread::scope(|scope| {
        for _ in 0..bench.base.threads.max(1) {
            scope.spawn(|| {
                loop {
                    let Some(case) = waiting.lock().pop() else {
                        break;
                    };
                    if let Err(error) = one(bench, &case, &done, progress) {
                        done.lock().1.get_or_insert(error);
                        waiting.lock().clear();
                    }
                }
            });
        }
    });

    let (results, failed) = done.into_inner();
    match failed {
        Some(error) => Err(error),
        None => ArrivalReport::new(bench, folder, &results),
    }
}

type Done = Mutex<(Results, Option<BenchError>)>;

fn one(
    bench: &ArrivalBench,
    case: &Case,
    done: &Done,
    progress: &(dyn Fn(Progress<'_>) + Sync),
) -> Result<(), BenchError> {
    let config = bench.config(case);
    let name = case.to_string();
    let lost = || BenchError::Lost(name.clone());

    match case {
        Case::Arrival { kind, .. } => {
            let mut all = run_with(&config, &|_, _| progress(Progress::Event(case)))?;
            let report = all.strategies.remove(kind).ok_or_else(lost)?;
            progress(Progress::Over {
                case,
                report: Some(&report),
            });
            done.lock().0.arrivals.insert(name, report);
        }
        Case::Cascades { .. } => {
            let report = run_cascades(&config, &|_| progress(Progress::Event(case)))?;
            progress(Progress::Over { case, report: None });
            done.lock().0.cascades.insert(name, report);
        }
    }
    Ok(())
}
