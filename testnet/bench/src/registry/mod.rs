//! Registry benchmark (`bench registry`): measures the agent registry at full size.
//!
//! [`population`] generates 30,000 agents and their updates from a seed, and [`load`] schedules the
//! updates, point reads and queries. [`mod@bench`] applies this open-loop workload to the registry.
//! [`run`] returns read latency, update lag, CPU use and memory use as a [`RegistryReport`].

pub mod bench;
pub mod load;
pub mod population;
pub mod result;

use std::time::Duration;

use anyhow::Result;

use self::bench::RegistryBench;
use self::load::Load;
use self::population::{AGENTS, Population};
pub use self::result::{RegistryReport, RegistryRun};

/// Seed of the generated agents and updates.
const SEED: u64 = 1;

/// Options of `bench registry`.
#[derive(Clone, Copy, Debug)]
pub struct RegistryOptions {
    /// Duration of each run.
    pub duration: Duration,
    /// Number of runs; the median is reported.
    pub runs: usize,
}

/// Runs the benchmark.
///
/// # Errors
/// Fails if any measured operation fails, because the results would be invalid.
pub fn run(options: &RegistryOptions, mut progress: impl FnMut(&str)) -> Result<RegistryReport> {
    let load = Load {
        duration: options.duration,
        changes_per_s: 6_000,
        reads_per_s: 5_000,
        queries_per_s: 200,
    };
    let mut report = RegistryReport::new(AGENTS, &load);
    for run in 1..=options.runs {
        progress(&format!("run {run} of {}", options.runs));
        let mut population = Population::new(SEED)?;
        report
            .runs
            .push(RegistryBench::fill(&mut population)?.run(&mut population, &load)?);
    }
    Ok(report)
}
