//! Registry benchmark (`bench registry`): compares the agent registry at full size with Redis.
//!
//! [`population`] generates 30,000 agents and their updates from a seed, and [`load`] schedules the updates, point
//! reads and queries. [`ours`] and [`theirs`] apply this same open-loop workload to the registry and to Redis. [`run`]
//! returns read latency, update lag, CPU use and memory use as a [`RegistryReport`].

pub mod load;
pub mod ours;
pub mod population;
pub mod redis_server;
pub mod resp;
pub mod result;
pub mod theirs;

use std::time::Duration;

use anyhow::Result;

use self::load::Load;
use self::ours::RegistryBench;
use self::population::{AGENTS, Population};
pub use self::result::{NO_REDIS, RegistryReport, Side};
use self::theirs::RedisBench;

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

/// Runs the benchmark against both systems.
///
/// # Errors
/// Fails if any measured operation fails, because the results would be invalid.
pub fn run(options: &RegistryOptions, mut progress: impl FnMut(&str)) -> Result<RegistryReport> {
    let load = Load { duration: options.duration, changes_per_s: 6_000, reads_per_s: 5_000, queries_per_s: 200 };
    let mut report = RegistryReport::new(AGENTS, &load);
    for run in 1..=options.runs {
        progress(&format!("run {run} of {}: ours", options.runs));
        let mut population = Population::new(SEED)?;
        report.ours.push(RegistryBench::fill(&mut population)?.run(&mut population, &load)?);
        let Some(theirs) = RedisBench::fill(&population)? else {
            progress(NO_REDIS);
            continue;
        };
        progress(&format!("run {run} of {}: redis", options.runs));
        report.redis.push(theirs.run(&mut population, &load, false)?);
        report.redis_pipelined.push(theirs.run(&mut population, &load, true)?);
    }
    Ok(report)
}
