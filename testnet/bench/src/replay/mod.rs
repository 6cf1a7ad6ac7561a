//! Trace-driven simulation of the economy: a month of recorded workloads and grid data on the
//! production ledger.
//!
//! [`run`] replays the same tasks in four scenarios: with and without green placement, and with and
//! without deferral. Placement, prices and deferral are decided by the code that a node runs, and
//! every payment is a signed transaction. An independent auditor recomputes the charges, the
//! balances and the emissions. [`plot()`] draws the results.
//!
//! The same options always give the same state roots. `docs/concepts/economy-replay.md` lists the
//! assumptions.

mod audit;
mod chain;
mod command;
mod data;
mod deferral;
mod plot;
mod scenario;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::thread;

use anyhow::{Result, anyhow};
use mesh30k_ledger::genesis::GenesisPools;
use mesh30k_ledger::types::{Hash, Zone};
use mesh30k_tasks_core::spec::Prefer;
use serde::Serialize;

pub use command::ReplayArgs;
pub use deferral::DeferralArgs;
pub use plot::plot;

/// The scenarios, as `(name, placement, whether tasks may wait for cleaner power)`.
const SCENARIOS: [(&str, Prefer, bool); 4] = [
    ("default", Prefer::Fast, false),
    ("deferral", Prefer::Fast, true),
    ("green", Prefer::Green, false),
    ("both", Prefer::Green, true),
];
/// The names of the funds, in the order of [`Totals::funds_uftns`].
pub const FUNDS: [&str; 2] = ["carbon pool", "treasury"];

/// Options of a replay. Files are CSV, optionally gzipped. An empty list selects the bundled data.
#[derive(Clone, Debug)]
pub struct ReplayOptions {
    /// The month, as `YYYY-MM`.
    pub month: String,
    /// Replay only the tasks that arrive in the first days of the month.
    pub days: Option<u64>,
    /// Seed for assigning tasks to requesters.
    pub seed: u64,
    /// Number of cores of all hosts together. Each grid has one host with an equal share.
    pub cores: u32,
    /// Opening balances of the funds.
    pub pools: GenesisPools,
    /// Hourly intensities, with the columns `ts_utc`, `ba` and `ci_g_per_kwh`.
    pub grids: Vec<PathBuf>,
    /// Batch jobs, with the columns `arrival_s`, `length_s` and `cpus`.
    pub jobs: Vec<PathBuf>,
    /// Language model requests, with the columns `t_ms`, `context_tokens` and `generated_tokens`.
    pub requests: Vec<PathBuf>,
}

/// The results of a replay.
#[derive(Clone, Debug, Serialize)]
pub struct ReplaySummary {
    pub month: String,
    /// Number of days on which tasks arrive. The last tasks finish later.
    pub days: u64,
    pub seed: u64,
    pub tasks: usize,
    pub cores_per_host: u32,
    pub scenarios: Vec<ScenarioResult>,
}

/// Running totals of a scenario.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Totals {
    /// Income of all hosts.
    pub income_uftns: u64,
    /// Emissions according to the ledger, in micrograms of CO2e.
    pub carbon_ug: u64,
    /// Balances of the [`FUNDS`].
    pub funds_uftns: [u64; 2],
}

/// The results of one scenario. Masses are in micrograms of CO2e.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ScenarioResult {
    pub name: &'static str,
    /// The totals when the last task has been paid.
    pub totals: Totals,
    /// The totals at the start of each day.
    pub daily: Vec<Totals>,
    /// Income of each zone's host.
    pub income_uftns: BTreeMap<Zone, u64>,
    /// The lowest balances of the [`FUNDS`] at the end of any hour.
    pub funds_min_uftns: [u64; 2],
    /// The emissions that the auditor computed from the grid data and the tasks' run times, for the
    /// hours with data.
    pub audited_ug: u64,
    /// The ledger's emissions in the hours without grid data.
    pub unreported_ug: u64,
    /// The ledger's baseline minus its emissions, over all parts.
    pub avoided_ug: i64,
    /// Carbon credits issued.
    pub credits_ug: u64,
    /// Carbon charges that exceeded the escrows' reserves.
    pub uncovered_uftns: u64,
    /// Mean time from submission to start.
    pub mean_wait_ms: u64,
    pub max_wait_ms: u64,
    /// Number of tasks that found no free cores in time to meet their deadline. They did not run.
    pub missed_deadlines: u64,
    pub transactions: u64,
    pub state_root: Option<Hash>,
    /// The first differences between the auditor and the ledger.
    pub mismatches: Vec<String>,
}

/// Replays all scenarios in parallel.
///
/// # Errors
/// Fails if the data is invalid or does not cover the month, or if the ledger rejects a transaction
/// or violates an invariant. Other failed checks are listed by [`ReplaySummary::failures`].
pub fn run(options: &ReplayOptions) -> Result<ReplaySummary> {
    let month = &data::Month::load(options)?;
    let scenarios = thread::scope(|scope| {
        let threads = SCENARIOS
            .map(|scenario| scope.spawn(move || scenario::run(month, options.pools, scenario)));
        let results = threads
            .into_iter()
            .map(|thread| thread.join().map_err(|_| anyhow!("a scenario panicked"))?);
        results.collect::<Result<_>>()
    })?;

    let days = month.days;
    let tasks = month.tasks.len();
    let cores_per_host = month.cores_per_host;
    Ok(ReplaySummary {
        month: options.month.clone(),
        days,
        seed: options.seed,
        tasks,
        cores_per_host,
        scenarios,
    })
}

impl ReplaySummary {
    /// Returns the checks that failed: empty funds, missed deadlines and the auditor's mismatches.
    pub fn failures(&self) -> Vec<String> {
        let mut failures = Vec::new();
        for scenario in &self.scenarios {
            let mut fail =
                |text: &str| failures.push(format!("scenario {}: {text}", scenario.name));
            for (fund, min) in FUNDS.iter().zip(scenario.funds_min_uftns) {
                if min == 0 {
                    fail(&format!("the {fund} ran dry"));
                }
            }
            if let missed @ 1.. = scenario.missed_deadlines {
                fail(&format!(
                    "{missed} of {} tasks missed their deadline",
                    self.tasks
                ));
            }
            for mismatch in &scenario.mismatches {
                fail(mismatch);
            }
        }
        failures
    }
}
