//! `mesh30k testnet replay`: replays recorded workloads through the ledger.

use std::path::PathBuf;

use mesh30k_terminal::{columns, grouped, wrap};
use mesh30k_testnet::replay::{self, ReplayOptions, ReplaySummary};

use crate::cmd::carbon::report;
use crate::files::replace;
use crate::output::{json, line};
use crate::session::Session;
use crate::units;
use anyhow::{Result, bail};
use clap::{Args, Subcommand};

/// Replay a recorded day of work through the ledger and audit the result.
#[derive(Subcommand)]
pub(crate) enum Replay {
    /// Replay a day of requests and jobs with hourly grid intensities, and audit the carbon accounts.
    #[command(
        after_help = "Examples:\n  mesh30k testnet replay carbon\n  mesh30k testnet replay carbon --day 2022-03-13 --seed 7 --json\n  \
                            mesh30k testnet replay carbon --out day.json"
    )]
    Carbon(CarbonArgs),
}

/// Arguments of `mesh30k testnet replay carbon`.
#[derive(Args)]
pub(crate) struct CarbonArgs {
    /// Day to replay, from 2022-01-01 to 2022-08-31 (the range of the bundled grid data).
    #[arg(long, default_value = "2022-06-13", value_name = "DATE")]
    day: String,
    /// Random seed for choosing requesters and workers; the same seed gives the same state root.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Save the report for `mesh30k carbon report --file`.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

impl Replay {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let Self::Carbon(args) = self;
        let summary = replay::run(&ReplayOptions { date: args.day, seed: args.seed })?;
        if let Some(out) = &args.out {
            replace(out, &serde_json::to_string(&summary.book)?)?;
        }
        if session.wants_json() {
            json(&summary)?;
        } else {
            show(&summary);
        }
        let failures = summary.failures();
        if !failures.is_empty() {
            bail!("the replayed day does not balance: {}", failures.join("; "));
        }
        Ok(())
    }
}

fn text(text: &str) {
    wrap(text, "", columns()).iter().for_each(line);
}

fn show(summary: &ReplaySummary) {
    text(&format!(
        "Replayed {} through the ledger: {} language model requests (a 38-minute trace stretched over the \
         day) and {} batch jobs from two clusters, using hourly grid intensities of six US balancing \
         authorities and annual averages for other countries. Requesters and workers were chosen at random \
         with seed {}. Time per token, energy counters and fuel are derived from the traces, not measured.",
        summary.date,
        grouped(u64::try_from(summary.audit.parts).unwrap_or(0) - job_hours(summary)),
        summary.jobs,
        summary.seed
    ));
    line("");
    report::lines(&summary.book).iter().for_each(line);
    line("");
    line("Sources of the carbon intensities in receipts");
    for (source, parts) in &summary.intensity_sources {
        line(format!(" {:>7}  {source}", grouped(*parts)));
    }
    line("");
    for (what, until) in &summary.emergencies {
        line(format!("Emergency: {what}, until {}.", units::utc(*until)));
    }
    let (issued, retired) = summary.credits_ug;
    line(format!(
        "Credits: {} issued for an attested saving, {} of it retired.",
        units::carbon(issued),
        units::carbon(retired)
    ));
    let audit = &summary.audit;
    text(&format!(
        "Independent audit from the client's own log: {} comparisons, {} differ. {} transactions, state root {}.",
        grouped(audit.checks),
        audit.failures.len(),
        grouped(summary.transactions),
        summary.state_root.short()
    ));
}

/// Returns the number of task parts that belong to batch jobs. These are the parts run by class C agents.
fn job_hours(summary: &ReplaySummary) -> u64 {
    let by = summary.book.report().by(|key| key.class);
    by.get(&mesh30k_ledger::types::AgentClass::C).map_or(0, |sum| sum.parts)
}
