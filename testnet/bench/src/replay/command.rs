//! The `bench replay` command: replays a month of recorded workloads and grid data through the
//! ledger.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use mesh30k_home::config::INITIAL_POOLS;
use mesh30k_ledger::types::{SpanMs, Uftns};
use mesh30k_terminal::{grouped, note, print, table};

use super::{FUNDS, ReplayOptions, ReplaySummary, ScenarioResult};

/// Arguments of the economy replay.
#[derive(Args, Debug)]
pub struct ReplayArgs {
    /// Month to replay. The bundled grid data covers 2022-01 to 2022-08.
    #[arg(long, default_value = "2022-03", value_name = "YYYY-MM")]
    month: String,
    /// Replay only this many days at the start of the month.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=31))]
    days: Option<u64>,
    /// Random seed for assigning tasks to requesters; the same seed gives the same result.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of cores of all hosts together; each grid has one host with an equal share.
    #[arg(long, default_value_t = 768, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    cores: u32,
    /// Read hourly intensities from a CSV file with the columns ts_utc, ba and ci_g_per_kwh; can be
    /// repeated.
    #[arg(long, value_name = "FILE")]
    grids: Vec<PathBuf>,
    /// Read batch jobs from a CSV file with the columns arrival_s, length_s and cpus; can be
    /// repeated.
    #[arg(long, value_name = "FILE")]
    batch_jobs: Vec<PathBuf>,
    /// Read model requests from a CSV file with the columns t_ms, context_tokens and
    /// generated_tokens; can be repeated.
    #[arg(long, value_name = "FILE")]
    llm_requests: Vec<PathBuf>,
    /// Save a chart of the emissions, the hosts' income and the fund balances as SVG.
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
}

impl ReplayArgs {
    /// Runs the replay and prints the results, as JSON if `json` is set.
    ///
    /// # Errors
    /// Fails if the data is invalid, the chart cannot be written, or the replay fails one of its
    /// checks.
    pub fn run(self, json: bool) -> Result<()> {
        let Self {
            month,
            days,
            seed,
            cores,
            grids,
            batch_jobs: jobs,
            llm_requests: requests,
            plot,
        } = self;
        note("Replaying four scenarios. A whole month takes about a minute.");
        let options = ReplayOptions {
            month,
            days,
            seed,
            cores,
            pools: INITIAL_POOLS,
            grids,
            jobs,
            requests,
        };
        let summary = super::run(&options)?;

        if let Some(path) = plot {
            fs::write(&path, super::plot(&summary))
                .with_context(|| format!("cannot write {}", path.display()))?;
        }
        if json {
            print(&serde_json::to_string(&summary)?);
        } else {
            show(&summary);
        }

        let failures = summary.failures();
        ensure!(
            failures.is_empty(),
            "the replay failed its checks: {}",
            failures.join("; ")
        );
        note(
            "No fund ran dry, every deadline was met, and the independent audit agrees with the \
             ledger.",
        );
        Ok(())
    }
}

fn show(summary: &ReplaySummary) {
    let ReplaySummary {
        month,
        days,
        tasks,
        cores_per_host,
        scenarios,
        ..
    } = summary;
    print(&format!(
        "{days} days of {month}: {} tasks, {cores_per_host} cores per host",
        grouped(*tasks as u64)
    ));

    let mut rows = Vec::new();
    let mut row = |label: &str, cell: &dyn Fn(&ScenarioResult) -> String| {
        rows.push(
            std::iter::once(label.to_owned())
                .chain(scenarios.iter().map(cell))
                .collect(),
        );
    };
    let kg = |ug: f64| format!("{:.1}", ug / 1e9);

    row("hosts' income, FTNS", &|it| ftns(it.totals.income_uftns));
    for zone in scenarios
        .iter()
        .take(1)
        .flat_map(|it| it.income_uftns.keys())
    {
        row(&format!("in {zone}"), &|it| {
            ftns(it.income_uftns.get(zone).copied().unwrap_or(0))
        });
    }

    for (index, fund) in FUNDS.iter().enumerate() {
        row(&format!("{fund}, FTNS"), &|it| {
            ftns(it.totals.funds_uftns[index])
        });
        row(&format!("{fund} minimum"), &|it| {
            ftns(it.funds_min_uftns[index])
        });
    }
    row("carbon charges over the reserve", &|it| {
        ftns(it.uncovered_uftns)
    });

    row("estimated emissions, kg CO2e", &|it| {
        kg(it.totals.carbon_ug as f64)
    });
    row("in hours with grid data", &|it| {
        kg((it.totals.carbon_ug - it.unreported_ug) as f64)
    });
    row("recomputed by the auditor", &|it| kg(it.audited_ug as f64));
    row("avoided emissions, kg CO2e", &|it| kg(it.avoided_ug as f64));
    row("credits issued, kg CO2e", &|it| kg(it.credits_ug as f64));

    row("mean wait", &|it| SpanMs(it.mean_wait_ms).to_string());
    row("longest wait", &|it| SpanMs(it.max_wait_ms).to_string());
    row("missed deadlines", &|it| grouped(it.missed_deadlines));

    let headings: Vec<&str> = std::iter::once("scenario")
        .chain(scenarios.iter().map(|it| it.name))
        .collect();
    for line in &table(&headings, &[1, 2, 3, 4], rows) {
        print(line);
    }
}

/// Formats an amount in FTNS, rounded down to two decimals.
fn ftns(uftns: u64) -> String {
    let cents = uftns / (Uftns::PER_FTNS / 100);
    format!("{}.{:02}", grouped(cents / 100), cents % 100)
}
