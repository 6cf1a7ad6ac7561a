//! Demo step 3: runs and pays for a task that aggregates hourly grid carbon intensity in 20 parts.

use std::collections::BTreeMap;
use std::io::Read as _;

use anyhow::{Context as _, Result, anyhow};
use flate2::read::GzDecoder;
use mesh30k_client::tasks::{self, Module, Progress, TaskOrder};
use mesh30k_ledger::types::{CarbonMass, Uftns};
use mesh30k_sandbox::{Authority, CarbonAggregate};
use mesh30k_terminal::{grouped, millis, percent};
use serde::Serialize;

use super::DemoContext;

/// Hourly data for six US power grids. The README next to the file gives its source and licence.
const SERIES: &[u8] = include_bytes!("../../data/carbon_hourly_us.csv.gz");
/// Maximum uncompressed size of the data, in bytes.
const SERIES_BYTES_MAX: u64 = 16 * 1_024 * 1_024;
/// Number of parts that the task is split into.
pub const PARTS: usize = 20;
const MODULE: &str = "carbon_aggregate";

/// The cost and correctness of the task.
#[derive(Clone, Debug, Default, Serialize)]
pub struct TaskRun {
    /// Total price, in uFTNS.
    pub price_uftns: u64,
    /// Total emissions, in micrograms of CO2e.
    pub carbon_ug: u64,
    /// Number of ledger receipts verified offline against the genesis.
    pub receipts_verified: u64,
    pub parts: u64,
    /// Total energy, in millijoules.
    pub energy_mj: u64,
    /// Maps each energy measurement method to the number of parts that used it.
    pub energy_methods: BTreeMap<String, u64>,
    /// Number of hourly values that the agents read.
    pub hours: u64,
    /// Number of hourly values that are missing from the input data.
    pub missing_hours: u64,
    /// True if the merged result matches a local reference computation.
    pub is_correct: bool,
}

impl TaskRun {
    /// Returns the checks that failed.
    #[must_use]
    pub fn failures(&self) -> Vec<String> {
        let mut failures = Vec::new();
        if self.parts == 0 || self.receipts_verified < self.parts {
            failures.push(format!("only {} of {} receipts were verified", self.receipts_verified, self.parts));
        }
        if !self.is_correct {
            failures.push("the merged result differs from the local reference computation".to_owned());
        }
        failures
    }
}

/// Runs the task from bob's account and prints the result.
///
/// # Errors
/// Fails if a part cannot be placed, executed, paid for or verified.
pub fn run(stage: &DemoContext<'_>) -> Result<TaskRun> {
    let csv = series()?;
    let order = TaskOrder::new(Module::Named(MODULE.to_owned()), tasks::split_csv(&csv, PARTS)?);
    let bar = stage.console.progress(2 * PARTS as u64);
    let result = tasks::run(&stage.bob, &order, &|progress| match progress {
        Progress::Opened { .. } => bar.set_message("escrow funded"),
        Progress::Done { .. } => {
            bar.set_message("running parts");
            bar.inc(1);
        }
        Progress::Released { .. } => {
            bar.set_message("paying for parts");
            bar.inc(1);
        }
        // The returned error gives the reason.
        Progress::Cancelled { .. } | Progress::Kept { .. } => {}
    });
    bar.finish_and_clear();
    let result = result?;
    let mut merged = CarbonAggregate::default();
    let mut energy_methods = BTreeMap::new();
    for part in &result.parts {
        let output = CarbonAggregate::decode(&part.output);
        merged.merge(&output.with_context(|| format!("cannot decode the output of part {}", part.part))?)?;
        *energy_methods.entry(part.energy_method.clone()).or_default() += 1;
    }
    let run = TaskRun {
        price_uftns: result.price_uftns,
        carbon_ug: result.carbon_ug,
        receipts_verified: result.receipts_verified,
        parts: PARTS as u64,
        energy_mj: result.energy_mj,
        energy_methods,
        hours: merged.authorities.values().map(|grid| grid.hours).sum(),
        missing_hours: merged.authorities.values().map(|grid| grid.missing_hours).sum(),
        is_correct: merged.refused == 0 && merged.authorities == plain(&csv)?,
    };
    let hosts: std::collections::BTreeSet<_> = result.parts.iter().map(|part| part.host).collect();
    let agents: std::collections::BTreeSet<_> = result.parts.iter().map(|part| part.agent).collect();
    let wall_us: u64 = result.parts.iter().map(|part| part.wall_us).sum();
    show(
        stage,
        &run,
        &merged,
        &format!("{} agents on {} nodes ({} total run time)", agents.len(), hosts.len(), millis(wall_us)),
    );
    Ok(run)
}

fn show(stage: &DemoContext<'_>, run: &TaskRun, merged: &CarbonAggregate, who: &str) {
    let console = stage.console;
    console.text(&format!(
        "Bob's task summarises the hourly carbon intensity of six US power grids: {} hourly values, {} of \
         them missing. It was split into {PARTS} parts and ran in the sandbox of {who}.",
        grouped(run.hours + run.missing_hours),
        grouped(run.missing_hours)
    ));
    let grams = |mg: u64| format!("{}.{:01}", mg / 1_000, mg % 1_000 / 100);
    let rows = merged.authorities.iter().map(|(name, grid)| {
        let mean = grid.mean_mg_per_kwh().map_or_else(|| "-".to_owned(), grams);
        let all = grid.hours.saturating_add(grid.missing_hours);
        vec![
            name.clone(),
            grouped(grid.hours),
            percent(grid.hours, all),
            grams(grid.min_mg_per_kwh),
            mean,
            grams(grid.max_mg_per_kwh),
        ]
    });
    console.table(&["grid", "hours", "reported", "min g/kWh", "mean", "max"], &[1, 2, 3, 4, 5], rows.collect());
    let methods: Vec<String> = run.energy_methods.iter().map(|(method, count)| format!("{method} {count}x")).collect();
    console.text(&format!(
        "Bob paid for {PARTS} parts from one escrow; {} of {PARTS} receipts were verified offline. Price {}, \
         energy {} mJ ({}), emissions {} CO2e. The merged result {} a local reference computation.",
        run.receipts_verified,
        Uftns(run.price_uftns),
        grouped(run.energy_mj),
        methods.join(", "),
        CarbonMass(run.carbon_ug),
        if run.is_correct { "matches" } else { "DIFFERS from" }
    ));
}

/// Decompresses the input data.
fn series() -> Result<Vec<u8>> {
    let mut csv = Vec::new();
    GzDecoder::new(SERIES).take(SERIES_BYTES_MAX).read_to_end(&mut csv).context("cannot decompress the carbon data")?;
    Ok(csv)
}

/// Computes the reference result locally, independently of the task's module.
fn plain(csv: &[u8]) -> Result<BTreeMap<String, Authority>> {
    let empty =
        Authority { hours: 0, missing_hours: 0, sum_mg_per_kwh: 0, min_mg_per_kwh: u64::MAX, max_mg_per_kwh: 0 };
    let mut reader = csv::Reader::from_reader(csv);
    let headers = reader.headers()?.clone();
    let column = |name: &str| {
        headers.iter().position(|header| header == name).ok_or_else(|| anyhow!("the carbon data has no column {name}"))
    };
    let (grid, intensity) = (column("ba")?, column("ci_g_per_kwh")?);
    let mut grids: BTreeMap<String, Authority> = BTreeMap::new();
    for record in reader.records() {
        let record = record?;
        let entry = grids.entry(record.get(grid).unwrap_or_default().to_owned()).or_insert(empty);
        let text = record.get(intensity).unwrap_or_default();
        if text.is_empty() {
            entry.missing_hours += 1;
            continue;
        }
        let grams: f64 = text.parse().with_context(|| format!("invalid carbon intensity `{text}`"))?;
        let mg = (grams * 1_000.0).round() as u64;
        entry.hours += 1;
        entry.sum_mg_per_kwh += mg;
        entry.min_mg_per_kwh = entry.min_mg_per_kwh.min(mg);
        entry.max_mg_per_kwh = entry.max_mg_per_kwh.max(mg);
    }
    Ok(grids)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn embedded_data_matches_readme() {
        let grids = plain(&series().unwrap()).unwrap();
        assert_eq!(grids.len(), 6);
        let (hours, missing) =
            grids.values().fold((0, 0), |(hours, missing), grid| (hours + grid.hours, missing + grid.missing_hours));
        assert_eq!((hours + missing, missing), (34_992, 25));
    }

    #[test]
    fn split_keeps_every_row_once() {
        let csv = series().unwrap();
        let parts = tasks::split_csv(&csv, PARTS).unwrap();
        let rows = |part: &[u8]| part.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()).count() - 1;
        assert_eq!(parts.len(), PARTS);
        assert_eq!(parts.iter().map(|part| rows(part)).sum::<usize>(), rows(&csv));
    }

    #[test]
    fn missing_receipt_or_wrong_result_fails_step() {
        let good = TaskRun { receipts_verified: 20, parts: 20, is_correct: true, ..TaskRun::default() };
        assert!(good.failures().is_empty());
        let bad = TaskRun { receipts_verified: 19, is_correct: false, ..good };
        assert_eq!(bad.failures().len(), 2);
    }
}
