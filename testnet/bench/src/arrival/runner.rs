//! Runs the jobs that have no saved result, in parallel.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;

use mesh30k_sim::{CascadeReport, StrategyReport, run_cascades, run_with};

use super::BenchError;
use super::fingerprint::fingerprint;
use super::jobs::{ArrivalBench, Job};
use super::report::ArrivalReport;
use super::store::{CacheKey, Store};

/// Subdirectory of the output directory that holds completed runs.
const RUNS: &str = "runs";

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
    Event(&'a Job),
    /// A run has finished or was loaded from disk.
    Over {
        job: &'a Job,
        events: u64,
        /// The run's report; `None` for a cascade run.
        report: Option<&'a StrategyReport>,
        /// True if the result was loaded from an earlier benchmark.
        loaded: bool,
    },
}

/// Results, keyed by job name.
#[derive(Debug, Default)]
pub(super) struct Results {
    pub(super) arrivals: BTreeMap<String, StrategyReport>,
    pub(super) cascades: BTreeMap<String, CascadeReport>,
}

/// Runs a benchmark in `folder`, reusing any completed runs there. The thread count comes from `bench.base`.
///
/// # Errors
/// Returns [`BenchError`] if the configuration is invalid or the directory is not writable.
pub fn run_bench(
    bench: &ArrivalBench,
    folder: &Path,
    progress: &(dyn Fn(Progress<'_>) + Sync),
) -> Result<ArrivalReport, BenchError> {
    bench.check()?;
    let store = Store::open(&folder.join(RUNS), CacheKey::new(bench, fingerprint()?))?;
    let jobs = bench.jobs();
    let events = jobs.iter().map(|job| u64::from(bench.config(job).waves)).sum();
    progress(Progress::Begins { events, runs: jobs.len() });
    let waiting = Mutex::new(jobs.iter().rev().copied().collect::<Vec<Job>>());
    let done = Mutex::new((Results::default(), None));
    std::thread::scope(|scope| {
        for _ in 0..bench.base.threads.max(1) {
            scope.spawn(|| {
                while let Some(job) = waiting.lock().ok().and_then(|mut jobs| jobs.pop()) {
                    let failed = one(bench, &store, &job, &done, progress).err();
                    if let (Some(error), Ok(mut done), Ok(mut jobs)) = (failed, done.lock(), waiting.lock()) {
                        done.1.get_or_insert(error);
                        jobs.clear();
                    }
                }
            });
        }
    });
    let (results, failed) = done.into_inner().unwrap_or_default();
    match failed {
        Some(error) => Err(error),
        None => ArrivalReport::new(bench, folder, &results),
    }
}

type Done = Mutex<(Results, Option<BenchError>)>;

fn one(
    bench: &ArrivalBench,
    store: &Store,
    job: &Job,
    done: &Done,
    progress: &(dyn Fn(Progress<'_>) + Sync),
) -> Result<(), BenchError> {
    let config = bench.config(job);
    let events = u64::from(config.waves);
    let name = job.to_string();
    let lost = || BenchError::Lost(name.clone());
    match job {
        Job::Arrival { kind, .. } => {
            let stored = store.load::<StrategyReport>(&name);
            let loaded = stored.is_some();
            let report = match stored {
                Some(report) => report,
                None => {
                    let mut all = run_with(&config, &|_, _| progress(Progress::Event(job)))?;
                    let report = all.strategies.remove(kind).ok_or_else(lost)?;
                    store.save(&name, &report)?
                }
            };
            progress(Progress::Over { job, events, report: Some(&report), loaded });
            done.lock().map_err(|_| lost())?.0.arrivals.insert(name, report);
        }
        Job::Cascades { .. } => {
            let stored = store.load::<CascadeReport>(&name);
            let loaded = stored.is_some();
            let report = match stored {
                Some(report) => report,
                None => {
                    let report = run_cascades(&config, &|_| progress(Progress::Event(job)))?;
                    store.save(&name, &report)?
                }
            };
            progress(Progress::Over { job, events, report: None, loaded });
            done.lock().map_err(|_| lost())?.0.cascades.insert(name, report);
        }
    }
    Ok(())
}
